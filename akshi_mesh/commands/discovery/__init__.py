"""The command line of the `discovery` feature."""
