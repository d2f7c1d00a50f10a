"""The runs of `check_saga` that fail HTTP requests. Unlike `../testing`, this folder is in the fast tier."""
