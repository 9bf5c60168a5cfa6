#!/usr/bin/env bash
# Replaces rustdoc in `cargo test --doc`, and describes the public crates as JSON in $JSON_DIR. Unlike
# `cargo doc`, that command reuses the libraries of the test build.
case ${CARGO_PKG_NAME:-} in kvstore-client | kvstore-types) ;; *) exit 0 ;; esac
arguments=()
for argument; do
    [ "$argument" = --test ] || arguments+=("$argument")
done
# Programs can use hidden items too, so those count as part of the API.
RUSTC_BOOTSTRAP=1 exec rustdoc -D warnings -Zunstable-options --document-hidden-items --output-format=json --out-dir "$JSON_DIR" "${arguments[@]}"
