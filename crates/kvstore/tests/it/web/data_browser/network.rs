//! Controls which responses reach the page, so that a test decides the order of events.

use serde_json::json;

use crate::support::chromium::Browser;

/// The connection of the page that is open. A pattern is a regular expression for a string such as
/// `PUT http://…`.
pub(super) struct Network<'a>(&'a Browser);

impl<'a> Network<'a> {
    pub(super) fn intercept(browser: &'a Browser) -> Self {
        browser.run(include_str!("network.js"));
        Self(browser)
    }

    /// Holds back the matching responses until `restore` is called.
    pub(super) fn hold(&self, pattern: &str) {
        self.add_rule(pattern, "hold", 0, u32::MAX);
    }

    pub(super) fn drop_next(&self, pattern: &str) {
        self.add_rule(pattern, "drop", 0, 1);
    }

    /// Delivers `skip` matching responses, and drops the others until `restore` is called.
    pub(super) fn drop_after(&self, pattern: &str, skip: u32) {
        self.add_rule(pattern, "drop", skip, u32::MAX);
    }

    pub(super) fn set_latency(&self, millis: u32) {
        self.0.run(&format!("network.latencyMs = {millis}"));
    }

    #[track_caller]
    pub(super) fn wait_until_held(&self) {
        self.0.wait("a response that is held back", "network.held.length > 0");
    }

    /// Removes all rules, and delivers the responses that are held back.
    pub(super) fn restore(&self) {
        self.0.run("network.rules = []; network.held.splice(0).forEach((deliver) => deliver())");
    }

    /// Returns how many matching requests the page has sent.
    pub(super) fn count(&self, pattern: &str) -> u64 {
        let matching = format!("network.sent.filter((line) => line.match({}))", json!(pattern));
        self.0.run(&format!("return {matching}.length")).as_u64().expect("a number")
    }

    fn add_rule(&self, pattern: &str, action: &str, skip: u32, times: u32) {
        let rule = json!({ "action": action, "skip": skip, "times": times });
        let pattern = json!(pattern);
        self.0.run(&format!("network.rules.push({{ ...{rule}, pattern: new RegExp({pattern}) }})"));
    }
}
