"""Reads CSV files and Excel workbooks, and writes CSV. Start reading at `table_file.py`."""
