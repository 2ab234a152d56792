"""The laws of values: what a call or a job gets and returns is what the program has sent."""
