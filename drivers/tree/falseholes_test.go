package tree

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

func TestVersionsOfZFSWithFalseHoles(t *testing.T) {
	const fixed, noted, warned = "fixed", "noted", "warned"
	for version, want := range map[string]string{
		"2.0.7-1": warned, "2.1.11-1": warned, "2.1.13-pve1": warned, "2.1.99-1": warned, "2.2.0-1": warned, "2.2.1-1": warned,
		"2.1.5-1ubuntu6~22.04.1": noted,
		"2.1.11-1+deb12u1":       fixed, "2.1.11-1+deb12u2": fixed, "2.1.14-1": fixed, "2.2.2-0ubuntu9": fixed, "2.2.10-1": fixed, "2.3.2-2": fixed, "3.0.0-1": fixed,
	} {
		file := filepath.Join(t.TempDir(), "version")
		if err := os.WriteFile(file, []byte(version+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		got := fixed
		if notes := describeZFSVersion(file); len(notes) > 0 {
			got = map[bool]string{true: warned, false: noted}[strings.HasPrefix(notes[0], cairn.WarningPrefix)]
		}
		if isAvoided := hasFalseHoles(unix.Statfs_t{Type: zfsMagic}, file); got != want || isAvoided != (want != fixed) {
			t.Errorf("%s: is %s, and its holes are avoided: %t; want %s", version, got, isAvoided, want)
		}
		if hasFalseHoles(unix.Statfs_t{Type: unix.EXT4_SUPER_MAGIC}, file) || hasFalseHoles(unix.Statfs_t{Type: zfsMagic, Flags: unix.ST_RDONLY}, file) {
			t.Errorf("%s: affects ext4 or a snapshot", version)
		}
	}
	if !hasFalseHoles(unix.Statfs_t{Type: zfsMagic}, filepath.Join(t.TempDir(), "missing")) {
		t.Error("an unknown version is trusted")
	}
}

func TestExtentsAreFoundByReading(t *testing.T) {
	const kib, mib = 1 << 10, 1 << 20
	for name, c := range map[string]struct {
		length, size  int64
		written, want [][2]int64
	}{
		"empty":           {},
		"only zeros":      {2 * mib, 2 * mib, nil, nil},
		"single bytes":    {mib, mib, [][2]int64{{0, 1}, {12*kib - 1, 12 * kib}}, [][2]int64{{0, 4 * kib}, {8 * kib, 12 * kib}}},
		"across buffers":  {3 * mib, 3 * mib, [][2]int64{{mib - 4*kib, 2*mib + 1}}, [][2]int64{{mib - 4*kib, 2*mib + 4*kib}}},
		"partial block":   {mib + 5, mib + 5, [][2]int64{{mib + 4, mib + 5}}, [][2]int64{{mib, mib + 5}}},
		"file has grown":  {mib, 5, [][2]int64{{0, mib}}, [][2]int64{{0, 5}}},
		"file has shrunk": {5, 2 * mib, [][2]int64{{0, 5}}, [][2]int64{{0, 5}}},
	} {
		t.Run(name, func(t *testing.T) {
			contents, path := make([]byte, c.length), filepath.Join(t.TempDir(), "file")
			for _, r := range c.written {
				copy(contents[r[0]:], bytes.Repeat([]byte{1}, int(r[1]-r[0])))
			}
			writeErr := os.WriteFile(path, contents, 0o600)
			file, err := os.Open(path)
			if err := errors.Join(writeErr, err); err != nil {
				t.Fatal(err)
			}
			defer file.Close()
			var got [][2]int64
			err = findExtentsByReading(file, c.size, func(start, end int64) error { got = append(got, [2]int64{start, end}); return nil })
			if err != nil || !slices.Equal(got, c.want) {
				t.Errorf("got %v, %v; want %v", got, err, c.want)
			}
		})
	}
}
