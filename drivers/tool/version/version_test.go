package version_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

// fixedOutputRunner is a tool.Runner that returns the same output for every command.
type fixedOutputRunner string

// Run implements tool.Runner.
func (s fixedOutputRunner) Run(context.Context, tool.Cmd) (tool.Result, error) {
	return tool.Result{Stdout: []byte(s)}, nil
}

// TestReadParsesVersionOutput uses the output of the tools in Debian 12 and 13, and of some older
// and newer versions.
func TestReadParsesVersionOutput(t *testing.T) {
	tests := []struct {
		tool         version.Tool
		prints, want string
		note         string // expected substring of Note; "" for no note
	}{
		{version.Ganesha("ganesha.nfsd"), "NFS-Ganesha Release = V4.3\n", "4.3", ""},
		{version.Ganesha("ganesha.nfsd"), "NFS-Ganesha Release = V6.5\n", "6.5", ""},
		{version.Ganesha("ganesha.nfsd"), "NFS-Ganesha Release = V9.16\n", "9.16", "newer than 6.5"},
		{version.Ganesha("ganesha.nfsd"), "NFS-Ganesha Release = V3.5\n", "3.5", "older than 4.3"},
		{version.NFSUtils(), "mount.nfs: (linux nfs-utils 2.6.2)\n", "2.6.2", ""},
		{version.NFSUtils(), "mount.nfs: (linux nfs-utils 2.8.3)\n", "2.8.3", ""},
		{version.NFTables(), "nftables v1.0.6 (Lester Gooch #5)\n", "1.0.6", ""},
		{version.NFTables(), "nftables v1.1.3 (Commodore Bullmoose #4)\n", "1.1.3", ""},
		{version.Btrfs(), "btrfs-progs v6.2\n", "6.2", ""},
		{version.Btrfs(), "btrfs-progs v6.14\n-EXPERIMENTAL -INJECT -STATIC +LZO +ZSTD +UDEV +FSVERITY +ZONED CRYPTO=libgcrypt\n", "6.14", ""},
		{version.Btrfs(), "btrfs-progs v7\n", "", ""},
		{version.LVM(), "  LVM version:     2.03.16(2) (2022-05-18)\n  Library version: 1.02.185 (2022-05-18)\n", "2.03.16", ""},
		{version.LVM(), "  LVM version:     2.03.11(2) (2021-01-08)\n", "2.03.11", "older than 2.03.16"},
		{version.Restic(), "restic 0.14.0 compiled with go1.19.8 on linux/amd64\n", "0.14.0", ""},
		{version.Restic(), "restic 0.18.0 compiled with go1.24.4 on linux/amd64\n", "0.18.0", ""},
		{version.ZFS(), "zfs-2.1.11-1\nzfs-kmod-2.1.11-1\n", "2.1.11", ""},
		{version.ZFS(), "zfs-2.3.2-2\nzfs-kmod-2.3.2-2\n", "2.3.2", ""},
		{version.ZFS(), "zfs-2.4.0-1\nzfs-kmod-2.4.0-1\n", "2.4.0", "newer than 2.3"},
	}
	for _, tt := range tests {
		t.Run(tt.prints, func(t *testing.T) {
			got, err := tt.tool.Read(t.Context(), fixedOutputRunner(tt.prints))
			if got != tt.want || (err != nil) != (tt.want == "") || err != nil && !errors.Is(err, cairn.ErrNotSupported) {
				t.Fatalf("Read: %q, %v; want %q", got, err, tt.want)
			}
			if err != nil {
				return
			}
			if note := tt.tool.Note(got); (note == "") != (tt.note == "") || !strings.Contains(note, tt.note) {
				t.Errorf("Note: %q; want %q", note, tt.note)
			}
		})
	}
}

// TestReadInstalledTools checks that Read can parse the versions of the tools installed on this
// machine.
func TestReadInstalledTools(t *testing.T) {
	for _, one := range []version.Tool{version.Ganesha("ganesha.nfsd"), version.NFSUtils(), version.NFTables(), version.Btrfs()} {
		if _, err := tool.Find(one.Ask.Name); err != nil {
			t.Logf("%s: %v", one.Name, err)
			continue
		}
		if got, err := one.Read(t.Context(), tool.NewMachine()); err != nil {
			t.Errorf("%s: %v", one.Name, err)
		} else {
			t.Logf("%s %s %s", one.Name, got, one.Note(got))
		}
	}
}
