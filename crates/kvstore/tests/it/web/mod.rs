//! The web pages that the server provides, tested in a real browser.

mod browser;
pub(crate) mod data_browser;
mod data_browser_values;
mod live_list;
mod nodes_page;
mod real_input;
mod tokens_page;
