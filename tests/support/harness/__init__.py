"""What all Python suites share. pytest.ini loads `plugin`."""
