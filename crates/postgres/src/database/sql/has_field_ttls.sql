SELECT EXISTS (SELECT 1 FROM kv_meta WHERE name = 'field_ttls')
