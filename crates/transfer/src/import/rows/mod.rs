//! Imports rows, whose key comes from the column or field that `--key` names. The options and the
//! checks of keys apply to both JSON and CSV, but the reader for CSV is in `table/`.

pub(super) mod json;
pub(super) mod options;
pub(super) mod suspect_keys;
