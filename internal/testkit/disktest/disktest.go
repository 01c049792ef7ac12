// Package disktest gives tests real file systems and block devices. It skips a test without root.
package disktest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Run runs a program that needs root, and returns its output.
func Run(t *testing.T, name string, args ...string) string {
	t.Helper()
	if _, err := tool.Find(name); err != nil || os.Geteuid() != 0 {
		t.Skipf("needs root and %s", name)
	}
	// The test's context ends before its cleanup.
	result, err := tool.NewMachine().Run(context.WithoutCancel(t.Context()), tool.Cmd{Name: name, Args: args})
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(result.Stdout))
}

// Mount mounts a file system until the test ends, and returns its directory.
func Mount(t *testing.T, args ...string) string {
	t.Helper()
	dir := t.TempDir()
	Run(t, "mount", append(args, dir)...)
	t.Cleanup(func() { Run(t, "umount", "--lazy", dir) })
	return dir
}

// Device returns a loop device whose data is in dir.
func Device(t *testing.T, dir string, size int64) string {
	t.Helper()
	image := filepath.Join(dir, "image")
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, size)); err != nil {
		t.Fatal(err)
	}
	device := Run(t, "losetup", "--find", "--show", image)
	t.Cleanup(func() { Run(t, "losetup", "--detach", device) })
	return device
}

// Formatted returns a device with an empty file system of a type such as "ext4".
func Formatted(t *testing.T, fileSystem string) string {
	t.Helper()
	device := Device(t, t.TempDir(), 512<<20)
	Run(t, "mkfs."+fileSystem, "-q", device)
	return device
}
