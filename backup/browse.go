package backup

// This file reads restic's tree blobs, because "restic ls" corrupts names that are not UTF-8, omits
// link targets, and fails if a neighboring directory is damaged.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool/version"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// subtreeVersion is the first version of restic that accepts ID:PATH for a directory in a backup.
const subtreeVersion = "0.17"

// savedNode is a directory entry in restic's format.
type savedNode struct {
	Name      string      `json:"name"`
	Type      string      `json:"type"`
	Mode      fs.FileMode `json:"mode"`
	UID       int         `json:"uid"`
	GID       int         `json:"gid"`
	Size      int64       `json:"size"`
	Modified  time.Time   `json:"mtime"`
	Target    string      `json:"linktarget"`
	RawTarget []byte      `json:"linktarget_raw"`
	Subtree   string      `json:"subtree"`

	Attributes []struct {
		Name  string `json:"name"`
		Value []byte `json:"value"`
	} `json:"extended_attributes"`
}

func (n savedNode) toPB() *pb.SnapshotFile {
	file := &pb.SnapshotFile{Name: []byte(n.Name), Type: n.Type, ModifiedAt: n.Modified.UTC().Format(time.RFC3339), LinkTarget: []byte(n.Target)}
	switch n.Type {
	case "file":
		file.Size = n.Size
	case "dir":
		file.Type = "directory"
	case "dev", "chardev":
		file.Type = "device"
	}
	return file
}

// savedTree reads the files of one backup. Its paths are relative, and "" is the root.
type savedTree struct {
	repository  *Repository
	id          string
	backup      Backup
	root        savedNode
	targets     map[string]string // recorded link targets, by path
	hasSubtrees bool              // see subtreeVersion
}

// ListFiles calls visit for each entry of a directory in a backup, in the byte order of their names.
// It implements server.BackupFiles.
func (s *Service) ListFiles(ctx context.Context, repository, id, dir string, visit func(*pb.SnapshotFile)) error {
	dir, err := cleanSavedPath(dir)
	if err != nil {
		return err
	}
	t, err := s.Store.openSavedTree(ctx, repository, id)
	if err != nil {
		return err
	}
	return t.readDir(ctx, dir, func(n savedNode) { visit(n.toPB()) })
}

func cleanSavedPath(name string) (string, error) {
	if slices.Contains(strings.Split(name, "/"), "..") || strings.Contains(name, "\x00") {
		return "", fmt.Errorf(`path %s: must not contain ".." or a NUL byte: %w`, tree.Short(name), cairn.ErrInvalid)
	}
	return path.Clean("/" + name)[1:], nil
}

func (s *Store) openSavedTree(ctx context.Context, repository, id string) (*savedTree, error) {
	r, err := s.openRepository(repository, nil)
	if err != nil {
		return nil, err
	}
	found, err := r.resticVersion(ctx)
	if err != nil {
		return nil, err
	}
	t := &savedTree{repository: r, id: id, hasSubtrees: version.AtLeast(found, subtreeVersion)}
	var snapshot struct {
		Tree string    `json:"tree"`
		Time time.Time `json:"time"`
		Tags []string  `json:"tags"`
	}
	if err := t.repository.readOutput(ctx, func(out io.Reader) error { return json.NewDecoder(out).Decode(&snapshot) }, "cat", "snapshot", id); err != nil {
		return nil, err
	}
	b := &t.backup
	b.ID = id
	if err := b.decodeTags(snapshot.Tags); err != nil {
		return nil, err
	}
	if b.Of.IsVolume() {
		return nil, fmt.Errorf("is of a volume, which has no files; restore it as a new volume: %w", cairn.ErrNotSupported)
	}
	if t.targets, err = decodeSymlinkTargets(b.links); err != nil {
		return nil, fmt.Errorf("tag links: %w: %w", err, cairn.ErrCorrupt)
	}
	t.root = savedNode{Name: b.Of.Name, Type: "dir", Mode: 0o700, Modified: snapshot.Time, Subtree: snapshot.Tree}
	return t, nil
}

// readDir visits the entries of a directory. Old versions of restic need a process for each level.
func (t *savedTree) readDir(ctx context.Context, dir string, visit func(savedNode)) error {
	if t.hasSubtrees && dir != "" {
		hasVisited := false
		err := t.readNodes(ctx, dir, func(n savedNode) { hasVisited = true; visit(n) }, "tree", t.id+":/"+dir)
		if err == nil || hasVisited {
			return err
		}
		t.hasSubtrees = false // Only a walk from the root distinguishes a missing path from damage.
	}
	n, err := t.findNode(ctx, dir)
	if err != nil {
		return err
	}
	if n.Type != "dir" {
		return fmt.Errorf("path %s: is a %s, not a directory: %w", tree.Short(dir), n.toPB().GetType(), cairn.ErrInvalid)
	}
	return t.readNodes(ctx, dir, visit, "blob", n.Subtree)
}

// findNode looks up a path without following symbolic links.
func (t *savedTree) findNode(ctx context.Context, name string) (found savedNode, err error) {
	if name == "" {
		return t.root, nil
	}
	dir, base := path.Split(name)
	err = t.readDir(ctx, strings.TrimSuffix(dir, "/"), func(n savedNode) {
		if n.Name == base {
			found = n
		}
	})
	if err == nil && found.Name == "" {
		err = fmt.Errorf("path %s: %w", tree.Short(name), cairn.ErrNotFound)
	}
	return found, err
}

// readNodes decodes one entry at a time, so that a large directory needs no more memory.
func (t *savedTree) readNodes(ctx context.Context, dir string, visit func(savedNode), kind, id string) error {
	return t.repository.readOutput(ctx, func(out io.Reader) error {
		decoder := json.NewDecoder(out)
		if err := expectTokens(decoder, json.Delim('{'), "nodes", json.Delim('[')); err != nil {
			return err
		}
		for decoder.More() {
			var n savedNode
			err := decoder.Decode(&n)
			if err != nil {
				return err
			}
			if n.Name, err = strconv.Unquote(`"` + n.Name + `"`); err != nil {
				return fmt.Errorf("path %s: has an invalid name: %w", tree.Short(dir), cairn.ErrCorrupt)
			}
			if name := path.Join(dir, n.Name); name != placeholderFile {
				n.Target = cmp.Or(t.targets[name], string(n.RawTarget), n.Target)
				visit(n)
			}
		}
		return expectTokens(decoder, json.Delim(']'))
	}, "cat", kind, id)
}

func expectTokens(decoder *json.Decoder, tokens ...json.Token) error {
	for _, want := range tokens {
		got, err := decoder.Token()
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if got != want {
			return fmt.Errorf("restic returned a directory in an unknown format: %w", cairn.ErrCorrupt)
		}
	}
	return nil
}
