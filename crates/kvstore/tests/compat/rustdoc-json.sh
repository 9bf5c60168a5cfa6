#!/usr/bin/env bash
# Replaces rustdoc in `cargo test --doc`, and describes the public crates as JSON in $JSON_DIR. Unlike
# `cargo doc`, that command reuses the libraries of the test build.
case ${CARGO_PKG_NAME:-} in kvstore-client | kvstore-types) ;; *) exit 0 ;; esac
arguments=()
for argument; do
    [ "$argument" = --test ] || arguments+=("$argument")
done
RUSTC_BOOTSTRAP=1 exec rustdoc -D warnings -Zunstable-options --output-format=json --out-dir "$JSON_DIR" "${arguments[@]}"
