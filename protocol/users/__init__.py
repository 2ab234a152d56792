"""Support for user accounts: addresses and tokens, keys derived from passwords, and audit records."""
