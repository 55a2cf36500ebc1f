//! Creates the files and directories that hold data, with permissions that keep other users out.
//!
//! A new file gets the mode 0640 and a new directory 0750, less what the umask removes. A file that replaces another gets that
//! file's owner, group, mode and ACL before it holds any data, so a save never undoes an operator's `chmod`.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use super::sys;

const FILE_MODE: u32 = 0o640;
const DIRECTORY_MODE: u32 = 0o750;
const OWNER_READ_WRITE: u32 = 0o600;

/// Who may use a file that is being created.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// Its owner may read and write it, and its group may read it.
    Default,
    /// Only its owner may use it.
    Private,
    /// It gets the permissions of the file at this path, or the default ones if there is no such file.
    Like(&'a Path),
}

impl<'a> Access<'a> {
    /// The permissions of `model` if there is one, and otherwise the default ones.
    pub fn like(model: Option<&'a Path>) -> Self {
        model.map_or(Access::Default, Access::Like)
    }
}

/// Options with which a file that is created gets the default permissions.
pub fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(FILE_MODE);
    options
}

/// Creates a file with the default permissions, or empties an existing one.
pub fn create(path: &Path) -> io::Result<File> {
    create_with(path, Access::Default)
}

/// Creates a file with these permissions, or empties an existing one and limits it to them.
pub fn create_with(path: &Path, access: Access<'_>) -> io::Result<File> {
    let mut options = OpenOptions::new();
    open(
        options.write(true).create(true).truncate(true),
        path,
        access,
    )
}

/// Creates a file to append to. It is an error if it exists. Its owner may write it even if its model is read-only, because
/// recovery and the journal open it again.
pub fn create_for_appending(path: &Path, access: Access<'_>) -> io::Result<File> {
    let file = open(
        OpenOptions::new().append(true).create_new(true),
        path,
        access,
    )?;
    let _ = change_mode(&file, |mode| mode | OWNER_READ_WRITE);
    Ok(file)
}

/// Opens a file with `options`, which must create or empty it, and gives it these permissions.
///
/// It is no error if the permissions cannot be changed, because some file systems have none, and the data has to be saved.
pub fn open(options: &mut OpenOptions, path: &Path, access: Access<'_>) -> io::Result<File> {
    let (initial_mode, model) = match access {
        Access::Like(model) if model.is_file() => (OWNER_READ_WRITE, Some(model)),
        Access::Private => (OWNER_READ_WRITE, None),
        Access::Default | Access::Like(_) => (FILE_MODE, None),
    };
    let file = options.mode(initial_mode).open(path)?;
    let _ = match model {
        Some(model) => copy_access(model, &file).map(drop),
        // A file that a crash has left behind may have a wider mode.
        None => change_mode(&file, |mode| mode & initial_mode),
    };
    Ok(file)
}

/// Sets the mode of a regular file to what `change` makes of it, if that differs.
fn change_mode(file: &File, change: impl FnOnce(u32) -> u32) -> io::Result<()> {
    let metadata = file.metadata()?;
    let present = metadata.mode() & 0o777;
    let wanted = change(present);
    if wanted != present && metadata.is_file() {
        file.set_permissions(Permissions::from_mode(wanted))?;
    }
    Ok(())
}

/// Creates a directory. It is an error if it exists.
pub fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIRECTORY_MODE).create(path)
}

/// Creates a directory and its parents, as far as they do not exist.
pub fn create_directories(path: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.mode(DIRECTORY_MODE).recursive(true).create(path)
}

/// Gives `file` the owner, group, mode and ACL of `model`. Returns false if this process may not set that owner or group; a
/// different group then gets no access.
pub fn copy_access(model: &Path, file: &File) -> io::Result<bool> {
    let wanted = fs::metadata(model)?;
    let present = file.metadata()?;
    // Only what differs is set: some file systems support neither owners nor modes.
    let has_group = wanted.gid() == present.gid() || fchown(file, None, Some(wanted.gid())).is_ok();
    if has_group {
        sys::copy_acl(model, file)?;
    }
    let mode = wanted.mode() & if has_group { 0o777 } else { 0o707 };
    change_mode(file, |_| mode)?;
    let has_owner = wanted.uid() == present.uid() || fchown(file, Some(wanted.uid()), None).is_ok();
    Ok(has_owner && has_group)
}
