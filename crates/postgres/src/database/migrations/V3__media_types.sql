-- What a value is, where it has a type.
ALTER TABLE kv ADD COLUMN media_type text;
