package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// sparseRestoreVersion is the first version of restic that preserves the holes of sparse files on
// restore.
const sparseRestoreVersion = "0.15"

// excludeXattrVersion is the first version of restic that can leave an extended attribute alone.
const excludeXattrVersion = "0.18"

// aclAttribute is the extended attribute in which Samba stores a file's Windows access list.
const aclAttribute = "security.NTACL"

// ACLMapper returns the Windows access list that a restored file gets, given the saved list and
// the file's user ID. It must not modify its argument.
type ACLMapper func(acl []byte, owner uint32) []byte

// RestoreFiles is like RestoreTree, but leaves access lists unchanged and drops the warnings.
func (r *Repository) RestoreFiles(ctx context.Context, id, dir string) error {
	_, err := r.RestoreTree(ctx, id, dir, nil)
	return err
}

// RestoreTree restores a backup of files into an empty directory. The warnings name what may differ
// from the original. The error is cairn.ErrNoSpace if the files do not fit. mapACL may be nil.
func (r *Repository) RestoreTree(ctx context.Context, id, dir string, mapACL ACLMapper) (warnings []string, err error) {
	b, err := r.findBackup(ctx, id)
	if err != nil {
		return nil, err
	}
	switch empty, err := isEmptyDir(dir); {
	case err != nil:
		return nil, fmt.Errorf("backup %s: %w", id, err)
	case !empty:
		return nil, fmt.Errorf("backup %s: the share already has files, and nothing is overwritten: %w", id, cairn.ErrExists)
	}
	// 64 KiB is the kernel's limit for an extended attribute.
	fix := &fileFixer{mapACL: mapACL, buffer: make([]byte, 64<<10)}
	if fix.targets, err = decodeSymlinkTargets(b.links); err != nil {
		return nil, fmt.Errorf("backup %s: tag links: %w: %w", id, err, cairn.ErrCorrupt)
	}
	found, err := r.resticVersion(ctx)
	if err != nil {
		return nil, err
	}
	tooLong, err := r.runRestore(ctx, id, dir, found)
	if err != nil {
		return nil, err
	}
	if warnings, err = r.verifyAttributes(ctx, b, dir); err != nil {
		return nil, err
	}
	if b.Omitted != "" {
		warnings = append(warnings, fmt.Sprintf("backup %s is incomplete: %s", id, b.Omitted))
	}
	if tooLong != "" {
		warnings = append(warnings, fmt.Sprintf("paths of more than %d bytes are not restored, such as %s; download those files from the backup", unix.PathMax-2-len(dir), tooLong))
	}
	if err = walkTree(ctx, dir, fix.fixSymlinkTargetOrACL); err != nil {
		err = fmt.Errorf("backup %s: %w", id, err)
	} else {
		err = b.restoreRootMetadata(dir, mapACL)
	}
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return nil, shareTooSmallError(id)
	}
	// A backup whose Space is 0 was created before Cairn recorded link targets.
	unrecorded := b.Space == 0 || b.links == tooManyLinks && !version.AtLeast(found, rawLinksVersion)
	if err == nil && unrecorded && fix.suspects > 0 {
		warnings = append(warnings, fmt.Sprintf("restic before %s corrupts link targets that are not UTF-8; check the symbolic links with U+FFFD in their target: %d, such as %s",
			rawLinksVersion, fix.suspects, fix.firstSuspect))
	}
	return warnings, err
}

// runRestore runs "restic restore". It kills restic at the first file that does not fit, because
// restic would otherwise download all remaining files and report each of them. If restic has
// failed only for paths that are too long below dir, runRestore succeeds and names the first.
func (r *Repository) runRestore(ctx context.Context, id, dir, resticVersion string) (tooLong string, _ error) {
	args := []string{"restore", id, r.progress.quietFlag(), "--no-lock", "--exclude", "/" + placeholderFile, "--target", dir}
	if version.AtLeast(resticVersion, sparseRestoreVersion) {
		args = append(args, "--sparse")
	}
	// Restic would remove a label that the backup lacks, and fail because SELinux forbids that.
	if version.AtLeast(resticVersion, excludeXattrVersion) {
		args = append(args, "--exclude-xattr", "security.selinux")
	}
	ctx, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	var long longPathErrors
	_, err := r.runRestic(ctx, resticCmd{args: args, stdout: &tool.Lines{Each: r.progress.parseStatusLine}, stderr: &tool.Lines{Each: func(line string) {
		long.addLine(line, dir)
		full := strings.Contains(line, unix.ENOSPC.Error()) || strings.Contains(line, unix.EDQUOT.Error())
		switch {
		case strings.Contains(line, "xattr.LSet ") && strings.Contains(line, unix.ENOSPC.Error()):
			kill(lostAttributeError(id, dir, summarizeResticStderr([]byte(line)), unix.ENOSPC))
		case full && !strings.Contains(line, r.Cache):
			kill(shareTooSmallError(id))
		}
	}}})
	if why := context.Cause(ctx); errors.Is(why, cairn.ErrNoSpace) || errors.Is(why, cairn.ErrPrecondition) {
		return "", why
	}
	if _, hasExited := errors.AsType[*resticError](err); hasExited && long.areAll {
		return long.first, nil
	}
	return "", err
}

func shareTooSmallError(id string) error {
	return cairn.CauseRestoreTooSmall.Wrap(fmt.Errorf("backup %s: the target or its pool is full; choose a larger size, or free space on the pool: %w", id, cairn.ErrNoSpace), id)
}

// fileFixer corrects the symbolic link targets and access lists of restored files.
type fileFixer struct {
	targets map[string]string // recorded link targets, by path
	mapACL  ACLMapper
	buffer  []byte
	// suspects counts the restored symbolic links whose target looks corrupted and cannot be
	// repaired, because the backup has no record of it.
	suspects     int
	firstSuspect string
}

func (p *fileFixer) fixSymlinkTargetOrACL(n *tree.Node) (err error) {
	switch {
	case isSymlink(n):
		err = p.restoreLinkTarget(n)
	case p.mapACL != nil:
		err = p.rewriteACL(n)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", tree.Short(n.Path()), err)
	}
	return nil
}

func (p *fileFixer) restoreLinkTarget(n *tree.Node) error {
	target, err := tree.Readlink(n.Dir.FD(), n.Name)
	if err != nil || !strings.Contains(target, "\uFFFD") {
		return err
	}
	original, recorded := p.targets[n.Path()]
	if !recorded {
		if p.suspects++; p.suspects == 1 {
			p.firstSuspect = tree.Short(n.Path())
		}
		return nil
	}
	var parent unix.Stat_t
	fd := n.Dir.FD()
	if err := unix.Fstat(fd, &parent); err != nil {
		return err
	}
	mode := parent.Mode & 0o7777
	// Make the parent directory writable, because a server that is not root could not replace the
	// link otherwise.
	if err := unix.Fchmod(fd, mode|0o200); err != nil {
		return err
	}
	if err := unix.Unlinkat(fd, n.Name, 0); err != nil {
		return err
	}
	if err := n.Dir.MakeLink(n.Name, original, &n.Stat); err != nil {
		return err
	}
	return errors.Join(unix.Fchmod(fd, mode), tree.SetTimes(fd, parent.Atim, parent.Mtim))
}

func (p *fileFixer) rewriteACL(n *tree.Node) error {
	// Go through the directory's descriptor, so that the path stays short at any depth.
	path := fmt.Sprintf("/proc/self/fd/%d/%s", n.Dir.FD(), n.Name)
	size, err := unix.Lgetxattr(path, aclAttribute, p.buffer)
	switch {
	case errors.Is(err, unix.ENODATA), errors.Is(err, unix.ENOTSUP):
		return nil
	case err != nil:
		return err
	}
	if acl := p.mapACL(p.buffer[:size], n.Stat.Uid); !bytes.Equal(acl, p.buffer[:size]) {
		return unix.Lsetxattr(path, aclAttribute, acl, 0)
	}
	return nil
}
