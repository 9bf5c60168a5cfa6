//! Finds the example of each endpoint in the template, so that a test can report missing ones.

use yaml_serde::Value;

use super::endpoint::{Endpoint, endpoints};

/// The start of a template line that stands for the description of an endpoint.
pub(super) const OPERATION_MARKER: &str = "@operation ";

/// Returns the IDs of the operations for which the template has no request with expected output.
pub(crate) fn missing_examples<'a>(document: &'a Value, template: &str) -> Vec<&'a str> {
    let endpoints = endpoints(document);
    let missing = endpoints.iter().filter(|endpoint| endpoint.example(template).is_none());
    missing.map(Endpoint::id).collect()
}

impl Endpoint<'_> {
    /// Returns the template's curl command for this endpoint, if expected output follows it.
    fn example<'t>(&self, template: &'t str) -> Option<&'t str> {
        let mut sections = template.split(OPERATION_MARKER);
        let section = sections.find(|section| section.lines().next() == Some(self.id()))?;

        let (_, example) = section.split_once("```sh\n")?;
        let (commands, _output) = example.split_once("```\n```")?;
        commands.lines().find(|line| self.is_requested_by(line))
    }

    /// Returns whether a line is a curl command with this endpoint's method and path.
    fn is_requested_by(&self, line: &str) -> bool {
        let mut words_from_flag = line.split(' ').skip_while(|word| *word != "-X");
        let method = words_from_flag.nth(1).unwrap_or("GET");
        let Some((_, after_scheme)) = line.split_once("http://") else { return false };
        let host_and_path = after_scheme.split([' ', '?', '\'', '"']).next().unwrap_or_default();

        line.starts_with("curl ") && method == self.method && self.matches_path(host_and_path)
    }

    /// Returns whether a URL such as `host/livez` has this endpoint's path. A placeholder such as
    /// `{key}` matches any segment.
    fn matches_path(&self, host_and_path: &str) -> bool {
        if host_and_path.matches('/').count() != self.path.matches('/').count() {
            return false;
        }

        // The part before the first slash is the host, which is not compared.
        let mut segments = self.path.split('/').zip(host_and_path.split('/')).skip(1);
        segments.all(|(expected, actual)| expected == actual || expected.starts_with('{'))
    }
}
