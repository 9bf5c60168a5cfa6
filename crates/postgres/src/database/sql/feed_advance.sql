SELECT is_on, end_position, end_stamp, end_bytes FROM kv_advance()
