package backup

// Restic before 0.17 ignores every error in setting an extended attribute, and skips the file's
// remaining ones. Later versions still ignore "not supported". The attributes hold access lists and
// SMB streams, so a restore checks them itself.

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// attributeDigest summarizes the extended attributes of files and directories, in any order.
type attributeDigest [sha256.Size]byte

func (d *attributeDigest) String() string { return hex.EncodeToString(d[:]) }

func (d *attributeDigest) add(n *tree.Node) error {
	if !tree.IsFile(&n.Stat) && n.Stat.Mode&unix.S_IFMT != unix.S_IFDIR {
		return nil
	}
	fd, err := unix.Openat(n.Dir.FD(), n.Name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("%s: %w", tree.Short(n.Path()), err)
	}
	attributes, err := tree.Attributes(fd)
	for name, value := range attributes {
		name = string([]rune(name)) // Restic replaces each byte that is not UTF-8.
		sum := sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%s", n.Path(), name, value))
		subtle.XORBytes(d[:], d[:], sum[:])
	}
	return errors.Join(err, unix.Close(fd))
}

// verifyAttributes returns an error if a restored file cannot have all of its extended attributes.
// Unless the digest proves that, it reads the backup again, because no listing of restic has them.
func (r *Repository) verifyAttributes(ctx context.Context, b Backup, dir string) (warnings []string, err error) {
	var digest attributeDigest
	if walkTree(ctx, dir, digest.add) == nil && digest.String() == b.attributes {
		return nil, nil
	}
	err = r.readOutput(ctx, func(archive io.Reader) error { return repairAttributes(b.ID, dir, tar.NewReader(archive)) }, "dump", b.ID, "/")
	if _, isRestics := errors.AsType[*resticError](err); !isRestics || !strings.Contains(err.Error(), "archive/tar:") {
		return nil, err
	}
	// The tar format cannot express some attributes, such as a name with an equals sign.
	if b.attributes != "" {
		return nil, lostAttributeError(b.ID, dir, "some files", nil)
	}
	return []string{"restic cannot list the extended attributes of this backup; check access lists and SMB streams before you allow access"}, nil
}

// repairAttributes sets the attributes that the archive has and the files in dir lack.
func repairAttributes(id, dir string, archive *tar.Reader) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for {
		header, err := archive.Next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("backup %s: verify extended attributes: %w", id, err)
		}
		isRestored := len(filepath.Join(dir, header.Name)) < unix.PathMax // See longPathErrors.
		if saved := savedAttributes(header); len(saved) > 0 && isRestored {
			if err := repairFile(root, header.Name, saved); err != nil {
				return lostAttributeError(id, dir, fmt.Sprintf("%s: %v", tree.Short(header.Name), err), err)
			}
		}
	}
}

// savedAttributes returns the attributes that a restored entry must have. The value of a POSIX ACL
// is nil, because the archive has it only as text.
func savedAttributes(header *tar.Header) map[string][]byte {
	if header.Typeflag == tar.TypeSymlink {
		return nil
	}
	saved := make(map[string][]byte)
	for key, value := range header.PAXRecords {
		if kind, ok := strings.CutPrefix(key, "SCHILY.acl."); ok {
			saved["system.posix_acl_"+kind] = nil
		}
		// A server without root restores neither owners nor the other namespaces, and has no SMB.
		name, ok := strings.CutPrefix(key, "SCHILY.xattr.")
		if ok && tree.IsPreservedXattr(name) && (os.Geteuid() == 0 || strings.HasPrefix(name, "user.")) {
			saved[name] = []byte(value)
		}
	}
	return saved
}

func repairFile(root *os.Root, path string, saved map[string][]byte) error {
	file, err := root.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	found, err := tree.Attributes(int(file.Fd()))
	if err != nil {
		return err
	}
	for name, value := range saved {
		if _, ok := found[name]; !ok {
			if err := setAttribute(file, name, value); err != nil {
				return fmt.Errorf("%s: %w", tree.Short(name), err)
			}
		}
	}
	return nil
}

func setAttribute(file *os.File, name string, value []byte) error {
	if value == nil {
		return errors.New("is missing")
	}
	err := unix.Fsetxattr(int(file.Fd()), name, value, 0)
	if !errors.Is(err, unix.EACCES) {
		return err
	}
	// Without root, the file must be writable.
	info, err := file.Stat()
	if err != nil {
		return err
	}
	return errors.Join(file.Chmod(info.Mode()|0o200), unix.Fsetxattr(int(file.Fd()), name, value, 0), file.Chmod(info.Mode()))
}

// lostAttributeError explains why the files in dir lack attributes. File systems return ENOSPC both
// if they are full and if a file's attributes exceed their limit.
func lostAttributeError(id, dir, detail string, cause error) error {
	const nearlyFull = 1 << 20
	var st unix.Statfs_t
	isFull := unix.Statfs(dir, &st) == nil && int64(st.Bavail)*st.Bsize < nearlyFull
	if errors.Is(cause, unix.EDQUOT) || errors.Is(cause, unix.ENOSPC) && isFull {
		return shareTooSmallError(id)
	}
	return fmt.Errorf("backup %s: the pool cannot store all extended attributes, which hold access lists and SMB streams (%s); "+
		"choose a type with pools on XFS, on ZFS or on the original file system: %w", id, strings.ToValidUTF8(detail, "?"), cairn.ErrPrecondition)
}
