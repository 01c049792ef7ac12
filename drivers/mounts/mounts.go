// Package mounts parses the kernel's mount table. It never accesses the mounted file systems, so a
// hung or broken one cannot block it.
package mounts

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// Own is the path of this process's mount table.
const Own = "/proc/self/mountinfo"

// Device is the device number that identifies a file system.
type Device struct{ Major, Minor uint32 }

// Mount is one line of a mountinfo file.
type Mount struct {
	ID     uint64
	Device Device
	Root   string // directory within the file system that is mounted; "/" for all of it
	Point  string
	// Type is the file system's type, and Source its device or dataset.
	Type, Source string
	// ReadOnly is set if the file system itself is read-only, through all of its mounts. It ignores
	// this mount's own read-only flag.
	ReadOnly bool
}

// Read reads a mountinfo file and returns the mounts by mount point. Of stacked mounts it returns
// the topmost.
func Read(mountinfo string) (map[string]Mount, error) {
	text, err := os.ReadFile(mountinfo)
	if err != nil {
		return nil, err
	}
	return Parse(string(text))
}

// Parse parses text in the mountinfo format of proc(5).
func Parse(text string) (map[string]Mount, error) {
	mounts := make(map[string]Mount)
	for _, row := range strings.Split(strings.TrimSpace(text), "\n") {
		m, err := parseLine(row)
		if err != nil {
			return nil, fmt.Errorf("mountinfo: %q: %w", row, err)
		}
		mounts[m.Point] = m
	}
	return mounts, nil
}

func parseLine(row string) (m Mount, err error) {
	fields := strings.Split(row, " ") // A source may be empty, and the kernel escapes no Unicode spaces.
	dash := slices.Index(fields, "-") // The dash is followed by the file system's type, source and options.
	if dash < 5 || len(fields) < dash+4 {
		return Mount{}, errors.New("want five fields or more, a dash, and three fields")
	}
	if m.ID, err = strconv.ParseUint(fields[0], 10, 64); err != nil {
		return Mount{}, err
	}
	if _, err := fmt.Sscanf(fields[2], "%d:%d", &m.Device.Major, &m.Device.Minor); err != nil {
		return Mount{}, err
	}
	m.Root, m.Point = unescape(fields[3]), unescape(fields[4])
	m.Type, m.Source = fields[dash+1], unescape(fields[dash+2])
	m.ReadOnly = slices.Contains(strings.Split(fields[len(fields)-1], ","), "ro")
	return m, nil
}

// unescape decodes the three-digit octal escapes that mountinfo uses for whitespace and
// backslashes.
func unescape(text string) string {
	var out strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] == '\\' && i+3 < len(text) {
			if code, err := strconv.ParseUint(text[i+1:i+4], 8, 8); err == nil {
				out.WriteByte(byte(code))
				i += 3
				continue
			}
		}
		out.WriteByte(text[i])
	}
	return out.String()
}
