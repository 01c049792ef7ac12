package lio

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// Files provides access to the configfs files that control the kernel's target. Paths are relative
// to the target's configfs directory.
type Files interface {
	Mkdir(dir string) error
	// Remove removes a directory or a link.
	Remove(name string) error
	Link(to, name string) error
	// Target returns the destination of a symbolic link.
	Target(name string) (string, error)
	Write(name, text string) error
	Read(name string) (string, error)
	// List returns the directories in dir.
	List(dir string) ([]string, error)
	// Device reports whether the disk, an absolute path, is a block device.
	Device(disk string) (bool, error)
}

// Configfs implements Files for the target's configfs directory at this path.
type Configfs string

const defaultFiles = Configfs("/sys/kernel/config/target")

func (c Configfs) absPath(name string) string { return filepath.Join(string(c), name) }

// Mkdir implements Files.
func (c Configfs) Mkdir(dir string) error { return os.Mkdir(c.absPath(dir), 0o755) }

// Remove implements Files.
func (c Configfs) Remove(name string) error { return os.Remove(c.absPath(name)) }

// Link implements Files.
func (c Configfs) Link(to, name string) error { return os.Symlink(c.absPath(to), c.absPath(name)) }

// Target implements Files.
func (c Configfs) Target(name string) (string, error) {
	to, err := os.Readlink(c.absPath(name))
	if err != nil {
		return "", err
	}
	if !filepath.IsAbs(to) { // The kernel reports relative links.
		to = filepath.Join(filepath.Dir(c.absPath(name)), to)
	}
	inside, err := filepath.Rel(string(c), to)
	if err != nil || strings.HasPrefix(inside, "..") {
		return "", fmt.Errorf("%s: link points outside the target's configfs directory, to %s", name, to)
	}
	return inside, nil
}

// Write implements Files. The kernel expects the entire value in one write.
func (c Configfs) Write(name, text string) error {
	file, err := os.OpenFile(c.absPath(name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteString(text)
	if closeErr := file.Close(); err == nil {
		err = closeErr
	}
	return err
}

// Read implements Files.
func (c Configfs) Read(name string) (string, error) {
	text, err := os.ReadFile(c.absPath(name))
	return string(text), err
}

// List implements Files.
func (c Configfs) List(dir string) (names []string, err error) {
	entries, err := os.ReadDir(c.absPath(dir))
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

// CreateReservationDir creates the directory in which the kernel records registrations for
// persistent reservations, and returns its path. Without it, hosts get an error when they register.
func CreateReservationDir() (string, error) { return createReservationDir(defaultFiles) }

func createReservationDir(files Files) (string, error) {
	root, err := files.Read("dbroot")
	if err != nil {
		return "", err
	}
	dir := filepath.Join(strings.TrimSpace(root), "pr")
	return dir, os.MkdirAll(dir, 0o700)
}
