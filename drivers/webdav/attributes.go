package webdav

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// attributes are the owner, mode and extended attributes of a file or directory.
type attributes struct {
	uid, gid uint32
	mode     uint32            // includes the file type bits
	extended map[string]string // extended attributes by name, including ACLs
}

// version identifies one state of a file. It changes whenever the contents or attributes change.
type version struct {
	id      tree.ID
	changed unix.Timespec
}

// aclAttributes are the extended attributes that store POSIX ACLs.
var aclAttributes = []string{"system.posix_acl_access", "system.posix_acl_default"}

// contentBoundAttributes are extended attributes that are valid only for the contents that they
// were set on. The kernel drops them when a file is written, as it does set-uid and set-gid.
var contentBoundAttributes = []string{"security.capability", "security.evm", "security.ima"}

// readAttributes returns the attributes that a replacement or copy of the file must inherit.
func readAttributes(file *os.File) (attributes, error) {
	var stat unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &stat); err != nil {
		return attributes{}, fmt.Errorf("stat %s: %w", file.Name(), err)
	}
	extended, err := readExtendedAttributes(file)
	if err != nil {
		return attributes{}, fmt.Errorf("extended attributes of %s: %w", file.Name(), err)
	}
	a := attributes{uid: stat.Uid, gid: stat.Gid, mode: stat.Mode, extended: extended}
	if a.mode&unix.S_IFMT == unix.S_IFREG {
		a.mode &^= unix.S_ISUID | unix.S_ISGID
	}
	return a, nil
}

func readExtendedAttributes(file *os.File) (map[string]string, error) {
	fd := int(file.Fd())
	if size, err := unix.Flistxattr(fd, nil); size == 0 || errors.Is(err, unix.ENOTSUP) {
		return nil, nil
	}
	buffer := make([]byte, 64<<10) // the kernel's size limit for the list of extended attributes and for each value
	size, err := unix.Flistxattr(fd, buffer)
	if err != nil {
		return nil, err
	}
	names := strings.Split(strings.TrimSuffix(string(buffer[:size]), "\x00"), "\x00")
	extended := make(map[string]string, len(names))
	for _, name := range names {
		if slices.Contains(contentBoundAttributes, name) {
			continue
		}
		size, err := unix.Fgetxattr(fd, name, buffer)
		if errors.Is(err, unix.ENODATA) {
			continue // The attribute was removed concurrently.
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		extended[name] = string(buffer[:size])
	}
	return extended, nil
}

// includesAttributes reports whether a has the same owner, mode and ACLs as other, and all of
// other's extended attributes.
func (a attributes) includesAttributes(other attributes) bool {
	if a.uid != other.uid || a.gid != other.gid || a.mode != other.mode {
		return false
	}
	for name, value := range other.extended {
		if mine, ok := a.extended[name]; !ok || mine != value {
			return false
		}
	}
	return !slices.ContainsFunc(aclAttributes, func(name string) bool { return a.extended[name] != other.extended[name] })
}

// applyTo sets the attributes on file. Only root can change a file's owner, and other users can
// only assign one of their own groups.
//
// If the file has to stay in the server's group, it must not become readable to users who could not
// read the old file. Group and others then get only the permissions that both had, or none if there
// was an ACL.
func (a attributes) applyTo(file *os.File) error {
	fd, mode, extended := int(file.Fd()), a.mode&0o7777, a.extended
	err := unix.Fchown(fd, int(a.uid), int(a.gid))
	if isChownDenied(err) {
		err = unix.Fchown(fd, -1, int(a.gid))
	}
	if isChownDenied(err) {
		both := mode & (mode >> 3) & 0o007
		mode = mode&^0o077 | both<<3 | both
		if _, ok := extended[aclAttributes[0]]; ok {
			mode, extended = mode&^0o077, maps.Clone(extended)
			maps.DeleteFunc(extended, func(name, _ string) bool { return !strings.HasPrefix(name, "user.") })
		}
		err = nil
	}
	if err != nil {
		return fmt.Errorf("chown %s: %w", file.Name(), err)
	}
	for _, name := range aclAttributes {
		if _, ok := extended[name]; ok {
			continue
		}
		if err := unix.Fremovexattr(fd, name); err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.ENOTSUP) {
			return fmt.Errorf("remove ACL of %s: %w", file.Name(), err)
		}
	}
	// Set "user." before "system.", because an ACL can revoke the write permission that it needs.
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(extended))) {
		err := unix.Fsetxattr(fd, name, []byte(extended[name]), 0)
		privileged := strings.HasPrefix(name, "security.") || strings.HasPrefix(name, "trusted.")
		if err != nil && !(privileged && errors.Is(err, unix.EPERM)) {
			return fmt.Errorf("set %s of %s: %w", name, file.Name(), err)
		}
	}
	if err := unix.Fchmod(fd, mode); err != nil { // Set the mode last, because chown and ACLs change it.
		return fmt.Errorf("chmod %s: %w", file.Name(), err)
	}
	return nil
}

// isChownDenied reports whether chown failed because this process may not assign the user or group,
// or because the ID is not mapped in its user namespace.
func isChownDenied(err error) bool { return errors.Is(err, unix.EPERM) || errors.Is(err, unix.EINVAL) }

// open opens a regular file or directory for reading.
func (en entry) open() (*os.File, error) {
	fd, err := unix.Openat(int(en.dir.Fd()), en.name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", en.name, err)
	}
	return os.NewFile(uintptr(fd), en.name), nil
}

// copyAttributesTo copies the entry's attributes to file, which is about to replace the entry. It
// returns the entry's version.
func (en entry) copyAttributesTo(file *os.File) (version, error) {
	old, missing, err := en.attributesMissingFrom(file)
	if err != nil || missing == nil {
		return old, err
	}
	return old, missing.applyTo(file)
}

// attributesMissingFrom returns the entry's version, and its attributes if file has yet to inherit
// them. Only a regular file inherits from a regular file, and a directory from a directory.
func (en entry) attributesMissingFrom(file *os.File) (version, *attributes, error) {
	found, err := en.lstat()
	if err != nil || !found.exists {
		return version{}, nil, err
	}
	current, err := readAttributes(file)
	if err != nil || !found.isFileOrDir() || found.mode&unix.S_IFMT != current.mode&unix.S_IFMT {
		return found.version, nil, err
	}
	var oldAttrs attributes
	switch existing, err := en.open(); {
	case errors.Is(err, unix.ENOENT):
		return version{}, nil, nil
	case errors.Is(err, unix.EACCES):
		// The server can replace a file that it cannot read. The file's ACL is then unknown, so
		// grant nothing to group and others.
		oldAttrs = attributes{uid: found.uid, gid: found.gid, mode: found.mode &^ 0o077}
	case err != nil:
		return version{}, nil, err
	default:
		defer existing.Close()
		if oldAttrs, err = readAttributes(existing); err != nil {
			return version{}, nil, err
		}
	}
	if current.includesAttributes(oldAttrs) {
		return found.version, nil, nil
	}
	return found.version, &oldAttrs, nil
}

// needsAttributesOf reports whether src has yet to inherit the attributes of dst, which it
// replaces. A staged src already has them, unless dst has changed since.
func needsAttributesOf(src, dst entry) (bool, error) {
	old, err := dst.lstat()
	if err != nil || !old.exists || old.version == src.attributesFrom {
		return false, err
	}
	replacement, err := src.lstat()
	if err != nil || !replacement.isFileOrDir() {
		return false, err
	}
	file, err := src.open()
	if err != nil {
		return false, err
	}
	defer file.Close()
	_, missing, err := dst.attributesMissingFrom(file)
	return missing != nil, err
}
