//! Tests that an export either keeps the TTLs of a hash's fields or fails.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::FileExt as _,
    process::{Command, Stdio},
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    server::collections::{call, get},
    support::{
        collections::succeed,
        expiring_hashes::{
            FAR_MS, append, contents, contents_of, expiring, is_paged, numbered_fields,
            store_variations,
        },
        noise::noise,
        resp_client::{RespClient, start},
        running::{BINARY, ServerProcess, expect_exit, kvstore, run, text},
    },
};

#[track_caller]
fn export(server: &ServerProcess, options: &[&str]) -> String {
    expect_exit(&server.client(&[&["export"], options].concat(), b""), 0)
}

#[track_caller]
fn import(server: &ServerProcess, lines: &str) -> String {
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0)
}

#[test]
fn ndjson_keeps_field_ttls_with_every_option() {
    let (source, _dir) = start(&[]);
    let names = store_variations(&source, "");
    expect_exit(&source.client(&["put", "zz", "last"], b""), 0);
    let expected = contents_of(&source, "", &names);

    for (export_options, import_options) in [
        (&[][..], &[][..]),
        (&["--compact"], &[]),
        (&["--skip-unreadable"], &[]),
        (&["--with-metadata"], &["--with-metadata"]),
        (&["--with-metadata"], &[]),
    ] {
        let lines = export(&source, export_options);
        let (target, _dir) = start(&[]);
        let output = target.client(&[&["import", "-"], import_options].concat(), lines.as_bytes());

        assert_eq!(expect_exit(&output, 0), "9 entries stored\n", "{export_options:?}");
        assert!(contents_of(&target, "", &names) == expected, "{export_options:?}");
        assert!(!is_paged(&target, "small"), "{export_options:?}");
    }

    for options in [&["--dry-run"][..], &["--dry-run", "--with-metadata"]] {
        assert_eq!(export(&source, options), "9 entries would be exported\n");
    }
}

#[test]
fn redis_commands_keep_field_ttls() {
    let (source, _dir) = start(&[]);
    let names = store_variations(&source, "");
    let commands = source.client(&["export", "--format", "resp"], b"");
    expect_exit(&commands, 0);

    let (target, _dir) = start(&[]);
    let mut wire = RespClient::connect(&target);
    wire.send(&[&commands.stdout[..], b"ECHO done\r\n"].concat()).expect("sent");
    loop {
        match wire.next().as_str() {
            "done" => break,
            reply => assert!(!reply.starts_with('-'), "{reply}"),
        }
    }
    assert!(contents_of(&target, "", &names) == contents_of(&source, "", &names));
}

#[test]
fn long_redis_name_stays_with_its_hash() {
    let (source, _dir) = start(&[]);
    let name = "n".repeat(300);
    succeed(
        &mut RespClient::connect(&source),
        &format!("HSETEX {name} PXAT {FAR_MS} FIELDS 1 a 1"),
    );

    for options in [&[][..], &["--with-metadata"]] {
        let (target, _dir) = start(&[]);
        import(&target, &export(&source, options));
        assert_eq!(
            RespClient::connect(&target).query(&format!("KEYS *; HPEXPIRETIME {name} FIELDS 1 a")),
            format!("[{name}]; [:{FAR_MS}]")
        );
    }
}

#[test]
fn fields_that_have_expired_since_the_export_are_left_out() {
    let (source, _dir) = start(&[]);
    let large = "v".repeat(1_200_000);
    let only_ttls = |count| (0..count).map(|number| expiring(&format!("f{number}"), "v", FAR_MS));
    append(&source, "small", &numbered_fields(3, "v", FAR_MS));
    append(&source, "gone", &Vec::from_iter(only_ttls(2)));
    append(&source, "paged-gone", &Vec::from_iter(only_ttls(1_200)));
    // Only a few fields remain of each line of this hash.
    let lasting = Vec::from_iter((0..20).map(|number| json!([format!("p{number}"), "v"])));
    append(&source, "shrunk", &[Vec::from_iter(only_ttls(2_500)), lasting].concat());
    append(
        &source,
        "large",
        &[numbered_fields(60, "v", FAR_MS), vec![json!(["l", large])]].concat(),
    );

    let (target, _dir) = start(&[]);
    import(&target, &export(&source, &[]).replace("\"41000000", "\"11000000"));

    let entries = get(&target, "kv/?field_ttls=true");
    let entries = entries["results"].as_array().expect("entries").iter();
    let lengths =
        entries.map(|it| (it["key"].as_str(), it["value"].as_object().map(|it| it.len())));
    assert_eq!(
        Vec::from_iter(lengths),
        [(Some("large"), Some(21)), (Some("shrunk"), Some(20)), (Some("small"), Some(1))]
    );
}

#[test]
fn import_continues_a_hash_that_has_become_a_json_object() {
    let (server, _dir) = start(&[]);
    let append = json!({ "type": "hash", "elements": [expiring("b", "2", FAR_MS)] });
    let line = format!("{}\n", json!({ "key": "h", "append": append }));

    call(&server, "PUT kv/h/", &json!({ "value": { "a": "1" }, "ttl": 86_400 }));
    let expires_at = get(&server, "kv/h/")["expires_at"].clone();
    import(&server, &line);
    let fields = vec![json!(["a", "1"]), expiring("b", "2", FAR_MS)];
    assert_eq!(contents(&server, "h"), (fields, expires_at));

    // A hash cannot have become any of these values, so they must stay.
    for value in [json!({ "a": 1 }), json!({}), json!(["a"]), json!("text")] {
        call(&server, "PUT kv/h/", &json!({ "value": value }));
        assert!(!server.client(&["import", "-"], line.as_bytes()).status.success(), "{value}");
        assert_eq!(get(&server, "kv/h/")["value"], value);
    }
}

#[test]
fn csv_rejects_a_hash_only_while_a_field_has_a_ttl() {
    let (server, dir) = start(&[]);
    let file = dir.path().join("all.csv").display().to_string();

    for (key, count) in [("small", 3), ("paged", 200)] {
        let pairs = Vec::from_iter((0..count).map(|number| json!([format!("f{number}"), "v"])));
        append(&server, key, &[&pairs[..], &[expiring("code", "1", FAR_MS)]].concat());

        for option in ["--bom", "--columns", "--skip-unreadable"] {
            let output = server.client(&["export", &file, "--format=csv", option], b"");
            expect_exit(&output, 2);
            let message = text(&output.stderr);
            for part in [key, "field TTLs", "--format ndjson"] {
                assert!(message.contains(part), "{option}: {message}");
            }
            assert!(!fs::exists(&file).unwrap());
        }

        append(&server, key, &[json!(["code", "2"])]);
        assert!(export(&server, &["--format=csv"]).contains(key));
        assert!(!export(&server, &[]).contains("\"append\""));
    }
}

#[test]
fn only_a_plain_listing_can_include_field_ttls() {
    let (server, _dir) = start(&[]);
    append(&server, "small", &numbered_fields(3, "v", FAR_MS));
    append(&server, "paged", &numbered_fields(200, "v", FAR_MS));
    append(&server, "without", &[json!(["f", "v"])]);

    for key in ["small", "paged"] {
        for (query, status) in [
            ("redis_names=true&limit=500", 200),
            ("keys_only=true&redis_names=true", 200),
            ("limit=500", 200),
            ("keys_only=true", 200),
            ("redis_names=true&field_ttls=false", 200),
            ("redis_names=true&field_ttls=true", 200),
            ("redis_names=true&count_only=true", 200),
            ("redis_names=true&preview=5", 200),
            ("field_ttls=yes", 400),
            ("field_ttls=true&delimiter=/", 400),
            ("field_ttls=true&preview=5", 400),
            ("field_ttls=true&count_only=true", 400),
        ] {
            let response = server.http_get(&format!("/kv-store/v1/kv/?prefix={key}&{query}"));
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{query}: {response}");
        }
    }

    for query in ["kv/?limit=10", "kv/?keys_only=true"] {
        let with_names = get(&server, &format!("{query}&redis_names=true"));
        assert_eq!(with_names["results"], get(&server, query)["results"]);
    }
}

#[test]
fn ordinary_reads_show_a_small_hash_as_a_json_object() {
    let (server, _dir) = start(&[]);
    let cursor = get(&server, "changes/")["next_cursor"].as_str().expect("a cursor").to_owned();
    append(&server, "h", &[json!(["a\"", "1\n"]), expiring("b", "2", FAR_MS)]);
    let object = r#"{"a\"":"1\n","b":"2"}"#;

    let read_many = call(&server, "POST read/", &json!({ "keys": ["h", "missing"] }));
    let changes = get(&server, &format!("changes/?cursor={cursor}")).to_string();
    for entry in [
        &get(&server, "kv/h/"),
        &get(&server, "kv/")["results"][0],
        &get(&server, "kv/?delimiter=/")["results"][0],
        &get(&server, "kv/?consistency=stale")["results"][0],
        &read_many["results"][0],
    ] {
        assert_eq!(entry["value"].to_string(), object);
        assert_eq!(entry["content_type"], "application/json");
    }
    assert!(changes.contains(object), "{changes}");

    let preview = &get(&server, "kv/?preview=100")["results"][0];
    assert_eq!((&preview["preview"], &preview["size"]), (&json!(object), &json!(object.len())));
    assert_eq!(
        get(&server, "kv/?keys_only=true")["results"][0]["content_type"],
        "application/json"
    );

    let head = server.http("HEAD /kv-store/v1/kv/h/?raw=true", "", "");
    assert!(head.contains(&format!("content-length: {}\r", object.len())), "{head}");
    assert_eq!(expect_exit(&server.client(&["get", "h"], b""), 0), object);
    assert_eq!(get(&server, "elements/h/")["elements"], json!([["a\"", "1\n"], ["b", "2"]]));
}

#[test]
fn hash_may_get_its_first_ttl_or_lose_its_last_during_an_export() {
    // The hash is too large for one value, so it is read in pages even without TTLs.
    let (source, _dir) = start(&["--max-value-bytes", "40000"]);
    let (target, _dir) = start(&[]);
    let pairs = Vec::from_iter((0..4_000).map(|number| json!([format!("{number:0300}"), "v"])));
    append(&source, "h", &pairs);

    let field = format!("{:0300}", 3_999);
    for change in [expiring(&field, "v", FAR_MS), json!([field, "v"])] {
        let mut command = kvstore(&["export", "--allow-changes", "--url", &source.url]);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("the export starts");

        // The first page does not fit into the pipe, so the second one is read after the change.
        let mut lines = String::new();
        for line in BufReader::new(child.stdout.take().expect("a pipe")).lines() {
            if lines.is_empty() {
                append(&source, "h", std::slice::from_ref(&change));
            }
            lines.extend([&line.expect("a line"), "\n"]);
        }
        assert!(child.wait().expect("the export exits").success());
        import(&target, &lines);

        // The export may have read the field before it lost its TTL.
        let (fields, _) = contents(&target, "h");
        assert_eq!(fields[..3_999], pairs[..3_999]);
        assert!([change, expiring(&field, "v", FAR_MS)].contains(&fields[3_999]));
    }
}

#[test]
fn many_small_hashes_need_no_requests_of_their_own_and_can_be_resumed() {
    let (server, dir) = start(&[]);
    let value = "v".repeat(1_000);
    let script = format!(
        "for i = 1000, 1999 do \
         redis.call('HSETEX', 'h' .. i, 'PXAT', '{FAR_MS}', 'FIELDS', 1, 'f', '{value}') end"
    );
    assert_eq!(RespClient::connect(&server).eval(&script), "nil");
    expect_exit(&server.client(&["put", "a", "first"], b""), 0);

    for options in ["--progress=none", "--with-metadata"] {
        let complete = export(&server, &[options]);
        let file = dir.path().join(options).display().to_string();

        // Writing fails in the middle of the hashes.
        let mut limited = Command::new("bash");
        let script = "trap '' XFSZ; ulimit -f 700; exec \"$0\" export --allow-changes \"$@\"";
        limited.env_clear().args(["-c", script, BINARY, &file, options, "--url", &server.url]);
        expect_exit(&run(limited, b""), 2);

        let resumed = export(&server, &[&file, options, "--resume", "--allow-changes"]);
        assert_eq!(resumed, "1001 entries exported\n");
        assert!(fs::read_to_string(file).expect("the export") == complete, "{options}");
    }

    let metrics = server.http_get("/metrics");
    let mut counts = metrics.lines().filter(|line| line.contains("\"read_elements\""));
    assert_eq!(counts.find(|line| !line.ends_with(" 0")), None);
}

#[test]
fn export_resumes_between_the_postponed_hashes() {
    let (server, dir) = start(&[]);
    let value = "v".repeat(1_000);
    let script = format!(
        "for i = 1000, 1599 do \
         redis.call('HSETEX', 'h' .. i, 'PXAT', '{FAR_MS}', 'FIELDS', 1, 'f', '{value}') end \
         redis.call('SET', 'z', string.rep('v', 400000))"
    );
    assert_eq!(RespClient::connect(&server).eval(&script), "nil");
    let complete = export(&server, &["--with-metadata"]);
    let file = dir.path().join("all.ndjson").display().to_string();

    // The limit allows all postponed lines, but not the whole output.
    let mut limited = Command::new("bash");
    let script =
        "trap '' XFSZ; ulimit -f 800; exec \"$0\" export --with-metadata --allow-changes \"$@\"";
    limited.env_clear().args(["-c", script, BINARY, &file, "--url", &server.url]);
    let output = run(limited, b"");
    assert!(text(&output.stderr).contains("cannot write the entries"), "{output:?}");

    call(&server, "DELETE kv/?prefix=h", &Value::Null);
    // The postponed lines need no server.
    let resumed =
        server.client(&["export", &file, "--with-metadata", "--allow-changes", "--resume"], b"");
    assert_eq!(expect_exit(&resumed, 0), "601 entries exported\n");
    assert!(fs::read_to_string(file).expect("the export") == complete);
}

#[test]
fn readable_fields_of_a_damaged_hash_keep_their_ttls() {
    let dir = TempDir::new().expect("a directory");
    let word =
        |seed| String::from_iter(noise(seed, 1_000).iter().map(|it| char::from(b'a' + it % 26)));
    let field = |seed| expiring(&format!("f{seed}"), &word(seed), FAR_MS + seed);
    let fields = Vec::from_iter((0..600).map(field));
    let server = ServerProcess::start(dir.path(), &[]);
    append(&server, "h", &fields);
    server.stop();

    // The value is random, so that it is stored without compression.
    let marker = &word(300)[..40];
    let files = fs::read_dir(dir.path().join("db-000001")).expect("a database").flatten();
    let mut places = files.filter_map(|file| {
        let bytes = fs::read(file.path()).ok()?;
        Some((file.path(), bytes.windows(40).position(|bytes| bytes == marker.as_bytes())?))
    });
    let (path, offset) = places.next().expect("a file has the value");
    let file = fs::File::options().write(true).open(path).expect("a file");
    file.write_all_at(b"!", offset as u64).expect("written");

    let server = ServerProcess::start(dir.path(), &[]);
    let output = server.client(&["export", "--skip-unreadable"], b"");
    let lines = expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("of the collection \"h\""), "{}", text(&output.stderr));

    let (target, _dir) = start(&[]);
    import(&target, &lines);
    let (saved, _) = contents(&target, "h");
    assert!(saved.len() > 550, "{} fields: {}", saved.len(), text(&output.stderr));
    assert!(saved.iter().all(|field| fields.contains(field)));
}
