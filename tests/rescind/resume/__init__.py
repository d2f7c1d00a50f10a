"""The reset with which `rescind resume` continues a saga."""
