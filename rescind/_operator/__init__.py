"""What the command line and the console share: finding sagas, describing them, and sending operators' decisions.

It imports neither of them and prints nothing. A failure that the operator should read raises `Stopped`.
"""
