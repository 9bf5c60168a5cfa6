//! Provides an ext4 file system in an image file, mounted through a loop device, that can simulate
//! a power cut. It is unmounted on drop.

use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context as _;
use kvstore_testkit::{Deployment, Node};
use rustix::ioctl::{Setter, ioctl};

/// `EXT4_IOC_SHUTDOWN` from `fs/ext4/ext4.h` in Linux.
const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587d;

/// `EXT4_GOING_FLAGS_NOLOGFLUSH`, which shuts the file system down immediately without flushing its
/// journal.
const NO_LOG_FLUSH: u32 = 2;

/// A mounted disk image.
pub(crate) struct LoopDisk {
    image: PathBuf,
    pub(crate) path: PathBuf,
    mounted: bool,
}

impl LoopDisk {
    /// Moves each node's data directory to its own disk. The nodes must stop before the disks are
    /// dropped.
    pub(crate) fn for_each_node(
        dir: &Path,
        deployment: &mut Deployment,
        mib: u64,
    ) -> anyhow::Result<Result<Vec<Self>, String>> {
        let mount = |node: &mut Node| {
            let disk = Self::mounted(dir, &node.name, mib)?;
            anyhow::Ok(disk.inspect(|disk| node.launch.data_dir = disk.path.join("data")))
        };
        deployment.nodes.iter_mut().map(mount).collect()
    }

    /// Creates a disk image of `mib` MiB in `scratch` and mounts it. The inner error explains why
    /// this is not possible on this machine.
    pub(crate) fn mounted(
        scratch: &Path,
        name: &str,
        mib: u64,
    ) -> anyhow::Result<Result<LoopDisk, String>> {
        LoopDisk::create(scratch, name, mib, &[])
    }

    /// Creates and mounts a disk image like [`Self::mounted`], but with a limited number of inodes.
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
                Ok(Err(format!("cannot mount a loop device (this requires root): {error:#}")))
            }
        }
    }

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

    /// Simulates a power loss. Unsynced data is lost once the image is unmounted.
    #[expect(unsafe_code, reason = "rustix has no safe wrapper for this ext4-specific ioctl")]
    pub(crate) fn cut_power(&self) -> anyhow::Result<()> {
        let root = File::open(&self.path)?;
        // SAFETY: The opcode is `EXT4_IOC_SHUTDOWN`, which reads one `u32` through the pointer and
        // does not retain the pointer.
        unsafe { ioctl(&root, Setter::<EXT4_IOC_SHUTDOWN, u32>::new(NO_LOG_FLUSH))? };
        Ok(())
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // The file system is busy while a server is exiting. A lazy unmount detaches it now and
        // completes when the last file is closed.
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
        .with_context(|| format!("cannot start {program}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{program} failed: {}", stderr.trim());
    Ok(())
}
