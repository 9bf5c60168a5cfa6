SELECT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'kv'::regclass AND tgfoid = 'kv_capture'::regproc)
