"""Code that the tests run in processes of its own."""
