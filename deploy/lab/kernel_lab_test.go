//go:build lab

// Package lab_test checks that the lab provides the kernel modules and programs that other
// packages' lab tests need. It also runs end-to-end tests with real servers and the kernel's
// clients.
package lab_test

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestLabKernelModulesWork loads each required kernel module and checks that it works.
func TestLabKernelModulesWork(t *testing.T) {
	for _, test := range []struct {
		module string
		verify func(t *testing.T)
	}{
		{"zfs", func(t *testing.T) {
			runCommand(t, "zpool", "create", "-m", "none", "labkernel", labdisk.New(t, 128<<20))
			runCommand(t, "zpool", "destroy", "labkernel")
		}},
		{"nfsd", func(t *testing.T) { assertContains(t, readFile(t, "/proc/filesystems"), "nfsd") }},
		{"nfs", func(t *testing.T) { assertContains(t, readFile(t, "/proc/filesystems"), "nfs4") }},
		{"dm_thin_pool", func(t *testing.T) { assertContains(t, runCommand(t, "dmsetup", "targets"), "thin-pool") }},
		{"target_core_mod", func(t *testing.T) {
			assertContains(t, readFile(t, "/sys/kernel/config/target/version"), "Target Engine")
		}},
		{"iscsi_target_mod", func(t *testing.T) {
			const fabric = "/sys/kernel/config/target/iscsi"
			if err := os.Mkdir(fabric, 0o755); errors.Is(err, fs.ErrExist) {
				// The module works: a Cairn server has already created its configfs directory.
				return
			} else if err != nil {
				t.Fatal(err)
			}
			if err := os.Remove(fabric); err != nil {
				t.Fatal(err)
			}
		}},
		{"nbd", func(t *testing.T) {
			if _, err := os.Stat("/sys/block/nbd0"); err != nil {
				t.Fatal(err)
			}
		}},
		{"sch_netem", func(t *testing.T) {
			runCommand(t, "ip", "link", "add", "labkernel", "type", "dummy")
			defer runCommand(t, "ip", "link", "delete", "labkernel")
			runCommand(t, "tc", "qdisc", "add", "dev", "labkernel", "root", "netem", "delay", "1ms")
		}},
		{"xfs", func(t *testing.T) { assertContains(t, readFile(t, "/proc/filesystems"), "xfs") }},
		{"btrfs", func(t *testing.T) { assertContains(t, readFile(t, "/proc/filesystems"), "btrfs") }},
	} {
		t.Run(test.module, func(t *testing.T) {
			runCommand(t, "modprobe", test.module)
			test.verify(t)
		})
	}
}

// TestLabRequiredProgramsExist checks that the lab's image contains every required program.
func TestLabRequiredProgramsExist(t *testing.T) {
	for _, program := range []string{
		"cairn", "zfs", "zpool", "exportfs", "rpc.mountd", "rpc.nfsd", "rpcbind", "mount.nfs", "ganesha.nfsd", "lvcreate", "thin_check",
		"iscsiadm", "tgtd", "tgtadm", "ip", "tc", "nft", "arping", "mkfs.ext4", "mkfs.xfs", "mkfs.btrfs", "quotacheck", "xfs_quota",
		"fio", "strace", "fuser", "curl", "dmidecode", "lsscsi", "rpc.gssd", "krb5kdc", "kadmind", "kadmin",
	} {
		runCommand(t, "which", program)
	}
}

func runCommand(t *testing.T, name string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: name, Args: args})
	if err != nil {
		t.Fatal(err)
	}
	return string(result.Stdout)
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(bytes.TrimSpace(text))
}

func assertContains(t *testing.T, text, word string) {
	t.Helper()
	if !strings.Contains(text, word) {
		t.Errorf("output lacks %q:\n%s", word, text)
	}
}
