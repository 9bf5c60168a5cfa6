//! Rejects shell syntax in settings that can never contain it, and explains other errors that stray
//! text in a setting has probably caused.

use anyhow::{anyhow, bail};
use kvstore_text::ShellSyntax;

use super::{
    stray_text::{SettingMistake, before_next_setting},
    text_values::{SettingText, text_values},
};
use crate::settings::ServerSettings;

impl ServerSettings {
    pub(crate) fn check_shell_syntax(&self) -> anyhow::Result<()> {
        let others = [
            ("replica_nodes", self.replica_nodes.as_deref()),
            ("node_url", self.node_url.as_deref()),
            ("log", Some(&*self.log)),
        ];

        for (name, value) in self.database.literal_values().into_iter().chain(others) {
            if let Some(syntax) = value.and_then(ShellSyntax::find) {
                bail!("{name} {syntax}; {}", syntax.advice());
            }
        }
        Ok(())
    }

    /// Adds the probable cause to an error about these settings.
    pub(crate) fn explain_stray_text(&self, mut error: anyhow::Error) -> anyhow::Error {
        let settings = text_values(self);

        // If a value runs on into other settings, replace the error, which may quote their secrets.
        let run_on = settings.iter().find(|setting| before_next_setting(&setting.text).is_some());
        if let Some(SettingText { name, text, .. }) = run_on
            && let Some(SettingMistake { description, advice }) = SettingMistake::find(text)
        {
            return anyhow!("{name} {description}; {advice}");
        }

        for SettingText { name, text, .. } in &settings {
            if let Some(SettingMistake { description, advice }) = SettingMistake::find(text) {
                error = anyhow!("{error:#}; {name} {description}, so {advice}");
            }
        }
        error
    }
}
