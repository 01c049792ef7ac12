package backup

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool/version"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// placeholderFile is the only file in the backup of an empty share, because restic rejects an empty
// backup.
const placeholderFile = ".cairn-empty"

// SaveFiles backs up the contents of dir. b identifies the share and the time of the snapshot.
// Files that are unchanged since the share's last backup are not read again. A file that cannot be
// saved fails the backup.
func (r *Repository) SaveFiles(ctx context.Context, b Backup, dir string) (Backup, error) {
	return r.saveFiles(ctx, b, dir, nil)
}

// saveFiles creates an incomplete backup instead of failing for a file, unless omitted is nil.
func (r *Repository) saveFiles(ctx context.Context, b Backup, dir string, omitted *omissions) (_ Backup, err error) {
	if b.rootMetadata, err = encodeRootMetadata(dir); err != nil {
		return Backup{}, fmt.Errorf("backup of %s: %w", dir, err)
	}
	switch empty, err := isEmptyDir(dir); {
	case err != nil:
		return Backup{}, fmt.Errorf("backup: %w", err)
	case empty:
		b.IsEmpty = true
		return r.runBackup(ctx, b, resticCmd{args: []string{"--stdin", "--stdin-filename", placeholderFile}, stdin: strings.NewReader("\n")})
	}
	found, err := r.resticVersion(ctx)
	if err != nil {
		return Backup{}, err
	}
	var earlier []Backup
	share := b.Of.ID
	steps, preparing := errgroup.WithContext(ctx)
	steps.Go(func() (err error) {
		earlier, err = r.listRecent(preparing, share)
		return err
	})
	steps.Go(func() error { return r.recordSpaceAndSymlinks(preparing, &b, dir, found, omitted) })
	if err := steps.Wait(); err != nil {
		return Backup{}, err
	}
	args := []string{"."}
	if version.AtLeast(found, noScanVersion) {
		args = append(args, "--no-scan")
	}
	start := "--force"
	if len(earlier) > 0 {
		parent := earlier[len(earlier)-1]
		start = "--parent=" + parent.ID
		if omitted != nil && parent.unreadable != "" {
			omitted.addIfUnreadable(ctx, dir, parent.unreadable)
		}
	}
	// Each repetition gives up the parent or the completeness, so there are at most three runs.
	for {
		// Run inside dir, so that the stored paths are relative to the share, wherever its snapshot
		// is mounted.
		cmd := resticCmd{dir: dir, args: append(args, start)}
		if omitted.exist() {
			// The digest covers files that the backup lacks.
			cmd.omitted, b.Omitted, b.unreadable, b.attributes = omitted, omitted.String(), omitted.unreadable, ""
		}
		saved, err := r.runBackup(ctx, b, cmd)
		if err == nil {
			saved.Omitted = omitted.String()
			return saved, nil
		}
		skipped, isSkipped := errors.AsType[*skippedError](err)
		parent, hasParent := strings.CutPrefix(start, "--parent=")
		switch canOmit := isSkipped && omitted != nil; {
		case canOmit && omitted.addIfUnreadable(ctx, dir, skipped.path):
		// The parent may have been deleted. If it lacks data, restic reports files as unreadable.
		case hasParent && (errors.Is(err, cairn.ErrCorrupt) || strings.Contains(err.Error(), parent)):
			start = "--force"
		case canOmit:
			omitted.add(skipped.path, nil)
		case omitted.exist() && strings.Contains(err.Error(), "snapshot is empty"):
			return Backup{}, r.unreadableFilesError(omitted.String())
		default:
			return Backup{}, err
		}
	}
}

// isEmptyDir reports whether dir is empty, ignoring lost+found.
func isEmptyDir(dir string) (bool, error) {
	d, err := os.Open(dir)
	if err != nil {
		return false, err
	}
	defer d.Close()
	names, err := d.Readdirnames(2)
	if err != nil && err != io.EOF {
		return false, err
	}
	return len(names) == 0 || len(names) == 1 && names[0] == "lost+found", nil
}

// rootMetadata is the metadata of a share's root directory. Restic does not save it, because it
// backs up only the directory's contents.
type rootMetadata struct {
	Mode       uint32            `json:"mode"`
	UID        uint32            `json:"uid"`
	GID        uint32            `json:"gid"`
	Modified   time.Time         `json:"mtime"`
	Attributes map[string][]byte `json:"attributes,omitempty"`
}

func encodeRootMetadata(dir string) (string, error) {
	d, err := os.Open(dir)
	if err != nil {
		return "", err
	}
	defer d.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(d.Fd()), &st); err != nil {
		return "", err
	}
	attributes, err := tree.Attributes(int(d.Fd()))
	if err != nil {
		return "", err
	}
	text, err := json.Marshal(rootMetadata{st.Mode & 0o7777, st.Uid, st.Gid, time.Unix(st.Mtim.Unix()).UTC(), attributes})
	return base64.RawURLEncoding.EncodeToString(text), err
}

func (b *Backup) decodeRootMetadata() (saved rootMetadata, _ error) {
	text, err := base64.RawURLEncoding.DecodeString(b.rootMetadata)
	if err == nil {
		err = json.Unmarshal(text, &saved)
	}
	if err != nil {
		return saved, fmt.Errorf("backup %s: tag top: %w: %w", b.ID, err, cairn.ErrCorrupt)
	}
	return saved, nil
}

// restoreRootMetadata applies the saved root metadata to dir, and syncs the file system to make the
// restore durable.
func (b *Backup) restoreRootMetadata(dir string, mapACL ACLMapper) error {
	saved, err := b.decodeRootMetadata()
	if err != nil {
		return err
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	if acl, ok := saved.Attributes[aclAttribute]; ok && mapACL != nil {
		saved.Attributes[aclAttribute] = mapACL(acl, saved.UID)
	}
	modified := unix.NsecToTimespec(saved.Modified.UnixNano())
	st := &unix.Stat_t{Mode: saved.Mode, Uid: saved.UID, Gid: saved.GID, Atim: modified, Mtim: modified}
	if err := tree.SetAttributes(int(d.Fd()), st, saved.Attributes); err != nil {
		return fmt.Errorf("backup %s: %w", b.ID, err)
	}
	return unix.Syncfs(int(d.Fd()))
}
