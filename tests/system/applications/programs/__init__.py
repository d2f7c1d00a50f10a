"""The programs of the trial. It runs the `PROGRAM` of every module in this folder."""
