package pooldir

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// CheckDisk returns an error unless the pool's disk responds. It needs no free space.
//
// It both reads and writes, because neither is enough: btrfs serves small files from its cache
// despite O_DIRECT, and a full file system may reject the write before it reaches the disk.
func CheckDisk(pool string) error {
	if err := CheckReadable(pool); err != nil {
		return err
	}
	if err := touchAndSync(filepath.Join(pool, PoolFile)); !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EDQUOT) {
		return err
	}
	return nil
}

// CheckReadable is the part of CheckDisk that changes nothing.
func CheckReadable(pool string) error {
	// EINVAL means that the file system has no direct I/O.
	if err := readDirect(filepath.Join(pool, PoolFile)); !errors.Is(err, unix.EINVAL) {
		return err
	}
	return nil
}

func readDirect(path string) error {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	aligned, err := unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	_, err = file.Read(aligned)
	return errors.Join(err, unix.Munmap(aligned))
}

// touchAndSync changes only the file's times, so a power failure cannot damage it.
func touchAndSync(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := unix.Utimes(path, nil); err != nil {
		return &os.PathError{Op: "touch", Path: path, Err: err}
	}
	return file.Sync()
}
