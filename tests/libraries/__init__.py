"""Real libraries in tier 2, for an ordinary user: `make test-native-libraries`."""
