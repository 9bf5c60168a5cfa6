//! `LoopDisk`: an ext4 file system in an image file, mounted through a loop device, whose power can
//! be cut. It is unmounted when it is dropped.

use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context as _;
use rustix::ioctl::{Setter, ioctl};

/// `EXT4_IOC_SHUTDOWN` of Linux's `fs/ext4/ext4.h`.
const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587d;

/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: shut down at once, without flushing the journal.
const NO_LOG_FLUSH: u32 = 2;

/// A mounted disk image.
pub(crate) struct LoopDisk {
    image: PathBuf,
    pub(crate) path: PathBuf,
    mounted: bool,
}

impl LoopDisk {
    /// Creates a disk image of `mib` MiB in `scratch`, and mounts it. The inner error is the reason why this machine can't do that.
    pub(crate) fn mounted(
        scratch: &Path,
        name: &str,
        mib: u64,
    ) -> anyhow::Result<Result<LoopDisk, String>> {
        LoopDisk::create(scratch, name, mib, &[])
    }

    /// The same, with room for so many files and folders.
    pub(crate) fn with_inodes(
        scratch: &Path,
        name: &str,
        mib: u64,
        inodes: u32,
    ) -> anyhow::Result<Result<LoopDisk, String>> {
        LoopDisk::create(scratch, name, mib, &["-N", &inodes.to_string()])
    }

    fn create(
        scratch: &Path,
        name: &str,
        mib: u64,
        options: &[&str],
    ) -> anyhow::Result<Result<LoopDisk, String>> {
        let image = scratch.join(format!("{name}.img"));
        let path = scratch.join(format!("{name}.mnt"));
        std::fs::create_dir_all(&path)?;
        File::create(&image)?.set_len(mib << 20)?;
        let arguments = ["-q", "-F", "-m", "0"]
            .iter()
            .chain(options)
            .map(AsRef::as_ref)
            .chain([image.as_os_str()]);
        if let Err(error) = run_command("mkfs.ext4", arguments) {
            return Ok(Err(format!("{error:#}")));
        }
        let mut disk = LoopDisk { image, path, mounted: false };
        match disk.mount() {
            Ok(()) => Ok(Ok(disk)),
            Err(error) => {
                Ok(Err(format!("a loop device cannot be mounted (root is needed): {error:#}")))
            }
        }
    }

    /// Mounts the image.
    pub(crate) fn mount(&mut self) -> anyhow::Result<()> {
        run_command(
            "mount",
            ["-o".as_ref(), "loop".as_ref(), self.image.as_os_str(), self.path.as_os_str()],
        )?;
        self.mounted = true;
        Ok(())
    }

    /// Unmounts the image and releases its loop device.
    pub(crate) fn unmount(&mut self) -> anyhow::Result<()> {
        run_command("umount", [self.path.as_os_str()])?;
        self.mounted = false;
        Ok(())
    }

    /// Unmounts the image and deletes it.
    pub(crate) fn remove(mut self) -> anyhow::Result<()> {
        self.unmount()?;
        Ok(std::fs::remove_file(&self.image)?)
    }

    /// Simulates a power loss: what was not synced is lost once the image is unmounted.
    #[expect(unsafe_code, reason = "rustix cannot know an ioctl of one file system")]
    pub(crate) fn cut_power(&self) -> anyhow::Result<()> {
        let root = File::open(&self.path)?;
        // SAFETY: the opcode is that of `EXT4_IOC_SHUTDOWN`, which reads one u32 through the pointer and does not keep it.
        unsafe { ioctl(&root, Setter::<EXT4_IOC_SHUTDOWN, u32>::new(NO_LOG_FLUSH))? };
        Ok(())
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // The file system is busy while a server exits. A lazy unmount detaches it, and takes effect when the last file is closed.
        if self.mounted && self.unmount().is_err() {
            let _ = run_command("umount", ["--lazy".as_ref(), self.path.as_os_str()]);
        }
    }
}

fn run_command<'a>(
    program: &str,
    arguments: impl IntoIterator<Item = &'a OsStr>,
) -> anyhow::Result<()> {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("{program} cannot be started"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{program} failed: {}", stderr.trim());
    Ok(())
}
