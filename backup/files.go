package backup

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// emptyName is the only file in the backup of a share that has none: restic refuses to save nothing.
const emptyName = ".cairn-empty"

// SaveFiles backs up what a directory holds; b says of what it is, and as of when. Files that have not changed since the last backup of the same share are not read again.
func (r *Repository) SaveFiles(ctx context.Context, b Backup, dir string) (Backup, error) {
	all, err := r.List(ctx)
	if err != nil {
		return Backup{}, err
	}
	if b.top, err = readTop(dir); err != nil {
		return Backup{}, fmt.Errorf("backup of %s: %w", dir, err)
	}
	switch empty, err := isEmpty(dir); {
	case err != nil:
		return Backup{}, fmt.Errorf("backup: %w", err)
	case empty:
		return r.save(ctx, b, restic{args: []string{"--stdin", "--stdin-filename", emptyName}, stdin: strings.NewReader("\n")})
	}
	if err := r.survey(ctx, &b, dir); err != nil {
		return Backup{}, err
	}
	// From within the directory, for then the paths in the repository are those in the share, wherever its snapshot lies.
	one := restic{dir: dir, args: []string{"."}}
	for _, before := range all {
		if before.Of.ID == b.Of.ID {
			one.args = []string{"--parent", before.ID, "."}
		}
	}
	return r.save(ctx, b, one)
}

// isEmpty ignores what a new file system has.
func isEmpty(dir string) (bool, error) {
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

// top is what restic does not keep, since it saves what is in the directory.
type top struct {
	Mode       uint32            `json:"mode"`
	UID        uint32            `json:"uid"`
	GID        uint32            `json:"gid"`
	Modified   time.Time         `json:"mtime"`
	Attributes map[string][]byte `json:"attributes,omitempty"`
}

func readTop(dir string) (string, error) {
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
	text, err := json.Marshal(top{st.Mode & 0o7777, st.Uid, st.Gid, time.Unix(st.Mtim.Unix()).UTC(), attributes})
	return base64.RawURLEncoding.EncodeToString(text), err
}

// writeTop also makes everything below the directory durable.
func (b *Backup) writeTop(dir string, mapACL ACLMapper) error {
	var was top
	text, err := base64.RawURLEncoding.DecodeString(b.top)
	if err == nil {
		err = json.Unmarshal(text, &was)
	}
	if err != nil {
		return fmt.Errorf("backup %s: tag top: %w: %w", b.ID, err, cairn.ErrCorrupt)
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	if acl, ok := was.Attributes[aclAttribute]; ok && mapACL != nil {
		was.Attributes[aclAttribute] = mapACL(acl, was.UID)
	}
	modified := unix.NsecToTimespec(was.Modified.UnixNano())
	st := &unix.Stat_t{Mode: was.Mode, Uid: was.UID, Gid: was.GID, Atim: modified, Mtim: modified}
	if err := tree.SetAttributes(int(d.Fd()), st, was.Attributes); err != nil {
		return fmt.Errorf("backup %s: %w", b.ID, err)
	}
	return unix.Syncfs(int(d.Fd()))
}
