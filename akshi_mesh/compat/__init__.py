"""The defaults that the homes of earlier releases keep."""
