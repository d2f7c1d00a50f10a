"""Ready-made tools, with one package per external system. Each package imports only its own client."""
