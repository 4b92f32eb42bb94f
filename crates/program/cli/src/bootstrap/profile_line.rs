//! The line `profile` of the folder's `cluster.toml`, while `deploy` chooses its value.
//!
//! The line's comment records the progress. So an interrupted run finishes the choice, and no later
//! run changes the profile of a running cluster.

use super::error::ClusterFolderError;
use super::folder::{ClusterFolder, PLAIN, write};
use std::io;
use toml_edit::{DocumentMut, Item, Value};
use twinsite_api::profiles::ProfileChoice;
use twinsite_model::Profile;
use twinsite_node_config::config::read_cluster_text;

const KEY: &str = "profile";
/// The comment before the founding, unless the operator has named a profile.
const OPEN: &str = "# `deploy` chooses at the founding; remove this comment to keep the value";
/// The comment from the founding until the choice.
const DUE: &str = "# `deploy` has not finished its choice; remove this comment to keep the value";

/// Returns the line of a new file.
pub(super) fn initial(named: Option<Profile>) -> String {
    match named {
        Some(profile) => format!("{KEY} = \"{profile}\""),
        None => format!("{KEY} = \"{}\"  {OPEN}", Profile::default()),
    }
}

impl ClusterFolder {
    /// Records that the choice is due, unless the operator has named a profile. Call it before the
    /// founding.
    pub fn begin_profile_choice(&self) -> Result<(), ClusterFolderError> {
        let document = self.spec_document()?;
        if !document.contains_key(KEY) || has_default_with(&document, OPEN) {
            self.write_profile(document, Profile::default(), DUE)?;
        }
        Ok(())
    }

    pub fn is_profile_choice_due(&self) -> Result<bool, ClusterFolderError> {
        Ok(has_default_with(&self.spec_document()?, DUE))
    }

    pub fn record_profile_choice(&self, choice: &ProfileChoice) -> Result<(), ClusterFolderError> {
        let ProfileChoice { profile, reason } = choice;
        let comment = format!("# `deploy` chose {profile}: {reason}");
        self.write_profile(self.spec_document()?, *profile, &comment)
    }

    fn spec_document(&self) -> Result<DocumentMut, ClusterFolderError> {
        let path = self.spec_file();
        let parsed = read_cluster_text(&path)?.parse();
        parsed.map_err(|error| ClusterFolderError::File {
            path,
            source: io::Error::new(io::ErrorKind::InvalidData, error),
        })
    }

    fn write_profile(
        &self,
        mut document: DocumentMut,
        profile: Profile,
        comment: &str,
    ) -> Result<(), ClusterFolderError> {
        let value = Value::from(profile.to_string()).decorated(" ", format!("  {comment}"));
        document[KEY] = Item::Value(value);

        // An edit that is not applied yet must still count as one.
        let (path, text) = (self.spec_file(), document.to_string());
        if self.is_unedited(&path) {
            self.write_generated(&path, &text)
        } else {
            write(&path, &text, PLAIN)
        }
    }
}

/// Whether the line has the default value and this comment. An edit of either names a profile.
fn has_default_with(document: &DocumentMut, comment: &str) -> bool {
    let Some(value) = document.get(KEY).and_then(Item::as_value) else {
        return false;
    };

    let suffix = value.decor().suffix().and_then(|it| it.as_str());
    value.as_str() == Some(&Profile::default().to_string())
        && suffix.map(str::trim) == Some(comment)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder_with(line: &str) -> (tempfile::TempDir, ClusterFolder) {
        let root = tempfile::tempdir().unwrap();
        let folder = ClusterFolder::at(root.path());
        let text = format!("version = 1\n{line}\n\n[[site]] # first\nname = 'gra'\n");
        std::fs::write(folder.spec_file(), text).unwrap();
        (root, folder)
    }

    #[test]
    fn only_a_founding_without_a_named_profile_gets_a_choice() {
        for (line, is_due) in [
            (initial(None), true),
            (initial(None) + "\r", true),
            (String::new(), true),
            (initial(Some(Profile::Wan)), false),
            (initial(None).replace("wan", "lan"), false),
        ] {
            let (_root, folder) = folder_with(&line);
            assert!(!folder.is_profile_choice_due().unwrap(), "{line}");
            folder.begin_profile_choice().unwrap();
            assert_eq!(folder.is_profile_choice_due().unwrap(), is_due, "{line}");
        }
    }

    #[test]
    fn the_choice_changes_one_line_once() {
        let (_root, folder) = folder_with(&initial(None));
        folder.begin_profile_choice().unwrap();
        let choice = ProfileChoice {
            profile: Profile::Wan,
            reason: "wit-1 is far".to_owned(),
        };
        folder.record_profile_choice(&choice).unwrap();
        folder.begin_profile_choice().unwrap();

        assert_eq!(
            std::fs::read_to_string(folder.spec_file()).unwrap(),
            "version = 1\nprofile = \"wan\"  # `deploy` chose wan: wit-1 is far\n\n[[site]] # \
             first\nname = 'gra'\n"
        );
    }
}
