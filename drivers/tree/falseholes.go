package tree

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// OpenZFS before 2.1.14 and 2.2.2 can report recently written data as a hole (CVE-2023-49298).
const (
	zfsMagic       = 0x2fc12fc1
	zfsVersionFile = "/sys/module/zfs/version"
)

// HasFalseHoles reports whether SEEK_DATA may skip data of a file. It is true if that is unknown.
func HasFalseHoles(f *os.File) bool {
	var system unix.Statfs_t
	var statErr error
	conn, err := f.SyscallConn()
	if err == nil {
		err = conn.Control(func(fd uintptr) {
			for statErr = unix.EINTR; errors.Is(statErr, unix.EINTR); {
				statErr = unix.Fstatfs(int(fd), &system)
			}
		})
	}
	return err != nil || statErr != nil || hasFalseHoles(system, zfsVersionFile)
}

func hasFalseHoles(system unix.Statfs_t, versionFile string) bool {
	if system.Type != zfsMagic || system.Flags&unix.ST_RDONLY != 0 {
		return false
	}
	version, err := os.ReadFile(versionFile)
	return err != nil || !isFixedZFS(string(version))
}

// isFixedZFS takes the version of the module, such as 2.1.11-1+deb12u1.
func isFixedZFS(version string) bool {
	v := make([]int, 3)
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &v[0], &v[1], &v[2]); err != nil {
		return false
	}
	// 2.1.99 was the number of the development before 2.2.
	isFixed21 := v[0] == 2 && v[1] == 1 && v[2] >= 14 && v[2] != 99
	return isFixed21 || slices.Compare(v, []int{2, 2, 2}) >= 0 || strings.HasPrefix(version, "2.1.11-1+deb12u")
}

// DescribeZFSVersion returns the notes of a pool on the loaded OpenZFS, if that can lose data in copies.
func DescribeZFSVersion() []string { return describeZFSVersion(zfsVersionFile) }

func describeZFSVersion(versionFile string) []string {
	const harm = "copies that clients make of recently written files can have zeros instead of data (CVE-2023-49298)"
	data, err := os.ReadFile(versionFile)
	switch version := strings.TrimSpace(string(data)); {
	case errors.Is(err, fs.ErrNotExist), isFixedZFS(version):
		return nil
	case err != nil:
		return []string{fmt.Sprintf("cannot read the version of OpenZFS (%v); before 2.1.14 and 2.2.2, %s", err, harm)}
	case strings.Contains(version, "ubuntu"): // Ubuntu backports fixes without a new upstream number.
		return []string{fmt.Sprintf("unless Ubuntu has fixed OpenZFS %s, %s", version, harm)}
	default:
		return []string{fmt.Sprintf("%swith OpenZFS %s, %s; upgrade it to 2.1.14, 2.2.2 or later, and reboot", cairn.WarningPrefix, version, harm)}
	}
}

// readExtents reads up to size bytes of a file, and calls visit for the runs of blocks that are not zero.
func readExtents(ctx context.Context, file *os.File, size int64, visit func(offset int64, data []byte) error) error {
	const blockSize, bufferSize = 4 << 10, 1 << 20
	buffer, zeros := make([]byte, min(size, bufferSize)), make([]byte, blockSize)
	for offset := int64(0); offset < size; offset += bufferSize {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := file.ReadAt(buffer[:min(size-offset, bufferSize)], offset)
		if err != nil && err != io.EOF {
			return err
		}
		start := 0 // of the current run
		for at := 0; start < n; at += blockSize {
			block := buffer[min(at, n):min(at+blockSize, n)]
			if !bytes.Equal(block, zeros[:len(block)]) {
				continue
			}
			if run := buffer[start:min(at, n)]; len(run) > 0 {
				if err := visit(offset+int64(start), run); err != nil {
					return err
				}
			}
			start = at + blockSize
		}
		if err == io.EOF {
			return nil
		}
	}
	return nil
}

// findExtentsByReading is Extents without a search for holes. It joins adjacent ranges.
func findExtentsByReading(file *os.File, size int64, data func(start, end int64) error) error {
	var start, end int64
	flush := func() error {
		if start == end {
			return nil
		}
		return data(start, end)
	}
	err := readExtents(context.Background(), file, size, func(offset int64, run []byte) (err error) {
		if offset != end {
			err = flush()
			start = offset
		}
		end = offset + int64(len(run))
		return err
	})
	if err != nil {
		return err
	}
	return flush()
}
