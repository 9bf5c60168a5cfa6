//! Setting a member's data aside: its files move into `damaged/node-ID/`, which is a data directory of its own, and an empty node with a new id
//! takes their place. The file `SET_ASIDE` has the former id and URL, from the request until the new node has joined; each step can be repeated.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use kvstore_storage::{OpenError, create_private_dir};

use super::{
    current,
    identity::{Owner, new_identity},
    lock::lock,
};
use crate::disk::small_files::{remove_if_there, write_atomically};

const FILE: &str = "SET_ASIDE";

/// The member that an empty node is to replace.
#[derive(Clone)]
pub(crate) struct Predecessor {
    pub(crate) id: u64,
    pub(crate) url: String,
}

/// Where the data of the node with this id is kept.
pub(crate) fn folder(root: &Path, id: u64) -> PathBuf {
    root.join("damaged").join(format!("node-{id:016x}"))
}

/// Has the next opening set the data aside.
pub(crate) fn request(root: &Path, Predecessor { id, url }: &Predecessor) -> io::Result<()> {
    write_atomically(&root.join(FILE), &format!("{id:016x} {url}\n"))
}

/// Notes that the new node has joined.
pub(crate) fn finish(root: &Path) -> io::Result<()> {
    remove_if_there(&root.join(FILE))
}

/// Sets the data aside if that was requested. `cluster_files` names what the cluster keeps beside the tables.
pub(crate) fn carry_out(root: &Path, cluster_files: &[&str]) -> Result<Option<Predecessor>, OpenError> {
    let text = fs::read_to_string(root.join(FILE)).unwrap_or_default();
    let Some((hex, url)) = text.trim_end().split_once(' ') else { return Ok(None) };
    let Ok(id) = u64::from_str_radix(hex, 16) else { return Ok(None) };
    let _lock = lock(root)?;
    let moved = || -> io::Result<()> {
        let (identity, aside) = (fs::read_to_string(root.join("IDENTITY"))?, folder(root, id));
        if !identity.contains(&format!("\nid {hex}")) {
            return Ok(());
        }
        create_private_dir(&aside)?;
        write_atomically(&aside.join("IDENTITY"), &identity)?;
        for name in current::databases(root)?.iter().map(String::as_str).chain(cluster_files.iter().copied()).chain([current::FILE]) {
            if root.join(name).exists() {
                fs::rename(root.join(name), aside.join(name))?;
            }
        }
        [&aside, &root.join("damaged"), root].into_iter().try_for_each(|dir| File::open(dir)?.sync_all())?;
        write_atomically(&root.join("IDENTITY"), &new_identity(Owner::Cluster)?.0)?;
        // Without it the opening warns of a database that is gone.
        create_private_dir(&root.join(current::FIRST))
    };
    moved().map_err(|error| OpenError::Unusable { path: root.to_owned(), reason: format!("its data can't be set aside: {error}") })?;
    Ok(Some(Predecessor { id, url: url.to_owned() }))
}
