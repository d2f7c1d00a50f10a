# shellcheck shell=bash
# Runs MinIO with versitygw's variables, behind a proxy that adds its health check.
set -eu

cat >/tmp/nginx.conf <<CONFIG
events {}
http {
  server {
    listen ${VGW_PORT#:};
    client_max_body_size 0;
    location = $VGW_HEALTH { proxy_pass http://127.0.0.1:9000/minio/health/cluster; }
    location / {
      proxy_pass http://127.0.0.1:9000;
      proxy_http_version 1.1;
      proxy_set_header Host \$http_host;
    }
  }
}
CONFIG
nginx -c /tmp/nginx.conf

export MINIO_ROOT_USER=$ROOT_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$ROOT_SECRET_ACCESS_KEY MINIO_SITE_REGION=$VGW_REGION
export MINIO_UPDATE=off MINIO_BROWSER=off MINIO_CALLHOME_ENABLE=off
exec minio server --address 127.0.0.1:9000 "$VGW_BACKEND_ARG"
