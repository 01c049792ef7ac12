package lio

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// Files are those by which the kernel's target is told what to do. Paths are relative to its directory.
type Files interface {
	Mkdir(dir string) error
	// Remove removes a directory or a link.
	Remove(name string) error
	Link(to, name string) error
	// Target is where a link leads.
	Target(name string) (string, error)
	Write(name, text string) error
	Read(name string) (string, error)
	// List returns the directories in dir.
	List(dir string) ([]string, error)
	// Device reports whether the disk, an absolute path, is a block device.
	Device(disk string) (bool, error)
}

// Configfs is the directory where configfs has the target.
type Configfs string

const defaultFiles = Configfs("/sys/kernel/config/target")

func (c Configfs) at(name string) string { return filepath.Join(string(c), name) }

// Mkdir implements Files.
func (c Configfs) Mkdir(dir string) error { return os.Mkdir(c.at(dir), 0o755) }

// Remove implements Files.
func (c Configfs) Remove(name string) error { return os.Remove(c.at(name)) }

// Link implements Files.
func (c Configfs) Link(to, name string) error { return os.Symlink(c.at(to), c.at(name)) }

// Target implements Files.
func (c Configfs) Target(name string) (string, error) {
	to, err := os.Readlink(c.at(name))
	if err != nil {
		return "", err
	}
	if !filepath.IsAbs(to) { // the kernel shows links in that way
		to = filepath.Join(filepath.Dir(c.at(name)), to)
	}
	inside, err := filepath.Rel(string(c), to)
	if err != nil || strings.HasPrefix(inside, "..") {
		return "", fmt.Errorf("%s: leads out of the target's directory, to %s", name, to)
	}
	return inside, nil
}

// Write implements Files. The kernel takes a file's text in one piece.
func (c Configfs) Write(name, text string) error {
	file, err := os.OpenFile(c.at(name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteString(text)
	if closing := file.Close(); err == nil {
		err = closing
	}
	return err
}

// Read implements Files.
func (c Configfs) Read(name string) (string, error) {
	text, err := os.ReadFile(c.at(name))
	return string(text), err
}

// List implements Files.
func (c Configfs) List(dir string) (names []string, err error) {
	entries, err := os.ReadDir(c.at(dir))
	for _, entry := range entries {
		if entry.IsDir() {
			names = append(names, entry.Name())
		}
	}
	return names, err
}

// Device implements Files.
func (Configfs) Device(disk string) (bool, error) {
	info, err := os.Stat(disk)
	return err == nil && info.Mode().Type() == fs.ModeDevice, err
}

// CreateReservationDir creates the directory in which the kernel notes each registration for a
// persistent reservation, and returns its path. Without it, hosts get an error when they register.
func CreateReservationDir() (string, error) {
	root, err := defaultFiles.Read("dbroot")
	if err != nil {
		return "", err
	}
	dir := filepath.Join(strings.TrimSpace(root), "pr")
	return dir, os.MkdirAll(dir, 0o700)
}
