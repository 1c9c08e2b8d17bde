"""A file system in an image on a loop device, whose power can be cut.

The image has what the file system has written to its device, and lacks what is only in its page cache. So a copy of
the image is the disk after a power cut, provided that nothing was written during the copy. The device has no volatile
cache of its own here: no sector is torn, and no write that has reached the device is lost.
"""

import errno
import os
import pathlib
import shutil
import subprocess

from members import Broken

# The images are sparse. XFS needs 300 MiB, and the log of a member up to three segments of 64 MiB.
IMAGE_BYTES = 512 << 20
MKFS = {
    # Without these options the kernel initializes the tables later, and the image is not still meanwhile.
    "ext4": ["mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0"],
    "xfs": ["mkfs.xfs", "-q"],
}
PACKAGES = {"ext4": "e2fsprogs", "xfs": "xfsprogs"}
# `loop` takes a free device, which the kernel detaches at the unmount. `discard` keeps the image sparse.
MOUNT_OPTIONS = "loop,noatime,discard"
COPIES_MAX = 50
ZEROS = bytes(256 << 10)


def why_unusable(file_system, folder):
    """The reason why this machine cannot mount an image with this file system, or `None`."""
    if not shutil.which(MKFS[file_system][0]):
        return f"{MKFS[file_system][0]} is missing (install {PACKAGES[file_system]})"
    try:
        with Disk(file_system, folder):
            return None
    except Broken as e:
        print(e)
        return f"an image with {file_system} cannot be mounted on a loop device"


class Disk:
    """A new file system, which is mounted at `path` within a `with` block."""

    def __init__(self, file_system, folder):
        self.file_system = file_system
        self.path, self.image, self.copy = folder / "mounted", folder / "image", folder / "copy"
        self.repeated_copies = 0

    def __enter__(self):
        self.path.mkdir(parents=True)
        with open(self.image, "xb") as image:
            image.truncate(IMAGE_BYTES)
        run(*MKFS[self.file_system], self.image)
        self.mount()
        return self

    def __exit__(self, *_):
        if os.path.ismount(self.path):
            run("umount", self.path)

    def mount(self):
        run("mount", "-t", self.file_system, "-o", MOUNT_OPTIONS, self.image, self.path)

    def copy_while_still(self):
        """Copies the image, without a sync. The processes that use the file system must be stopped."""
        number = self.path.stat().st_dev
        device = pathlib.Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")
        for _ in range(COPIES_MAX):
            before = completed_writes(device)
            if not any(before):
                raise Broken(f"{device}/stat counts no writes, so it cannot show that the image is still")
            copy_sparse(self.image, self.copy)
            # In this order: a write that overlapped the copy is either still in flight, or counted afterwards.
            is_idle = (device / "inflight").read_text().split() == ["0", "0"]
            if is_idle and completed_writes(device) == before:
                return
            self.repeated_copies += 1
        raise Broken(f"the image was written during each of {COPIES_MAX} copies")

    def continue_on_copy(self):
        """Mounts the copy in place of the image. The processes that use the file system must have ended."""
        run("umount", self.path)
        self.copy.replace(self.image)
        self.mount()


def completed_writes(device):
    """The numbers of writes and of discards; the kernel's Documentation/block/stat.rst has the fields."""
    fields = (device / "stat").read_text().split()
    return int(fields[4]), int(fields[11])


def copy_sparse(source, target):
    """Leaves holes for holes and for zeros, of which a segment of the log mostly consists."""
    target.unlink(missing_ok=True)
    with open(source, "rb", buffering=0) as old, open(target, "xb") as new:
        new.truncate(IMAGE_BYTES)
        offset = 0
        while (offset := next_data(old, offset)) is not None:
            chunk = old.read(len(ZEROS))
            if chunk != ZEROS:
                new.seek(offset)
                new.write(chunk)
            offset += len(chunk)


def next_data(file, offset):
    try:
        return file.seek(offset, os.SEEK_DATA)
    except OSError as e:
        if e.errno != errno.ENXIO:
            raise
        return None


def run(*words):
    # In a session of its own, Ctrl-C does not interrupt an unmount.
    done = subprocess.run(words, check=False, capture_output=True, text=True, start_new_session=True)
    if done.returncode != 0:
        raise Broken(f"{' '.join(map(str, words))} fails: {done.stderr.strip()}")
