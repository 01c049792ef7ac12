package backup

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// downloadPartSize is the maximum number of bytes in one message.
const downloadPartSize = 256 << 10

// ReadFile sends a regular file of a backup in parts, or a directory as a compressed tar archive. It
// sends the last part only if the data is complete. It implements server.BackupFiles.
func (s *Service) ReadFile(ctx context.Context, repository, id, name string, send func(*pb.ReadBackupFileResponse) error) error {
	name, err := cleanSavedPath(name)
	if err != nil {
		return err
	}
	t, err := s.Store.openSavedTree(ctx, repository, id)
	if err != nil {
		return err
	}
	n, err := t.findNode(ctx, name)
	if err != nil {
		return err
	}
	parts := &partWriter{send: send, next: &pb.ReadBackupFileResponse{File: n.toPB()}}
	switch n.Type {
	case "file":
		err = t.copyFile(ctx, parts, name, n.Size)
	case "dir":
		err = t.writeArchive(ctx, parts, name, n)
	default:
		err = fmt.Errorf("path %s: is a %s; only regular files and directories can be downloaded: %w", tree.Short(name), n.toPB().GetType(), cairn.ErrInvalid)
	}
	if err != nil {
		return err
	}
	return send(parts.next)
}

// partWriter sends a part only when more data follows it.
type partWriter struct {
	send func(*pb.ReadBackupFileResponse) error
	next *pb.ReadBackupFileResponse
}

func (w *partWriter) Write(data []byte) (written int, _ error) {
	for written < len(data) {
		if len(w.next.Data) == downloadPartSize {
			if err := w.send(w.next); err != nil {
				return written, err
			}
			w.next = &pb.ReadBackupFileResponse{Data: make([]byte, 0, downloadPartSize)}
		}
		end := min(len(data), written+downloadPartSize-len(w.next.Data))
		w.next.Data, written = append(w.next.Data, data[written:end]...), end
	}
	return written, nil
}

func (t *savedTree) copyFile(ctx context.Context, to io.Writer, name string, size int64) error {
	return t.repository.readOutput(ctx, func(from io.Reader) error {
		copied, err := io.Copy(to, io.LimitReader(from, size))
		if err != nil {
			return err
		}
		excess, err := io.Copy(io.Discard, from)
		if err == nil && copied+excess != size {
			err = fmt.Errorf("path %s: restic returned %d bytes instead of %d: %w", tree.Short(name), copied+excess, size, cairn.ErrCorrupt)
		}
		return err
	}, "dump", t.id, "/"+name)
}

// writeArchive compresses the archive, because tar accepts a plain one that is cut off between two
// files.
func (t *savedTree) writeArchive(ctx context.Context, to io.Writer, dir string, top savedNode) error {
	compressed, err := gzip.NewWriterLevel(to, gzip.BestSpeed)
	if err != nil {
		return err
	}
	if err := t.writeTar(ctx, compressed, dir, top); err != nil {
		return err
	}
	return compressed.Close()
}

// writeTar counts the entries, because "restic dump" stops at an unreadable directory, and exits with 0.
func (t *savedTree) writeTar(ctx context.Context, to io.Writer, dir string, top savedNode) error {
	want, err := t.countEntries(ctx, dir)
	if err != nil {
		return err
	}
	a := &archiveCopier{to: tar.NewWriter(to), dir: dir, top: top.Name, targets: t.targets, special: make(map[string]bool)}
	err = t.readNodes(ctx, dir, func(n savedNode) {
		if !isArchived(n.Type) {
			a.special[n.Name] = true
		}
	}, "blob", top.Subtree)
	if err != nil {
		return err
	}
	header := &tar.Header{Typeflag: tar.TypeDir, Name: top.Name + "/", Mode: int64(top.Mode.Perm()), Uid: top.UID, Gid: top.GID, ModTime: top.Modified}
	if err := a.to.WriteHeader(header); err != nil {
		return err
	}
	if err := t.repository.readOutput(ctx, a.copyEntries, "dump", t.id, "/"+dir); err != nil {
		return err
	}
	if a.copied != want {
		return fmt.Errorf("path %s: restic returned %d of its %d entries; try again, or choose another backup: %w", tree.Short("/"+dir), a.copied, want, cairn.ErrCorrupt)
	}
	return a.to.Close()
}

func isArchived(nodeType string) bool {
	return nodeType == "file" || nodeType == "dir" || nodeType == "symlink"
}

// countEntries returns the number of entries below a directory that its archive must have.
func (t *savedTree) countEntries(ctx context.Context, dir string) (count int, err error) {
	args := []string{"ls", "--recursive", t.id, "/" + dir}
	if t.hasSubtrees {
		args = []string{"ls", t.id + ":/" + dir}
	} else if dir != "" {
		count-- // The list includes the directory itself.
	}
	err = t.repository.readOutput(ctx, func(out io.Reader) error {
		for decoder, isEmpty := json.NewDecoder(out), true; ; isEmpty = false {
			var line struct{ Type, Path string }
			switch err := decoder.Decode(&line); {
			case err == io.EOF && isEmpty: // Restic 0.14 exits with 0 if it cannot load the backup.
				return fmt.Errorf("restic cannot read it; try again, or choose another backup: %w", cairn.ErrCorrupt)
			case err == io.EOF:
				return nil
			case err != nil:
				return err
			case isArchived(line.Type) && (dir != "" || !isPlaceholder(strings.TrimPrefix(line.Path, "/"))):
				count++
			}
		}
	}, args...)
	return count, err
}

// isPlaceholder reports whether a restore excludes the path.
func isPlaceholder(name string) bool { return strings.HasPrefix(name+"/", placeholderFile+"/") }

// archiveCopier rewrites restic's archive of dir, so that it unpacks into one directory.
type archiveCopier struct {
	to      *tar.Writer
	dir     string
	top     string // the name of dir in the new archive
	targets map[string]string
	special map[string]bool // the pipes and devices directly in dir, which restic turns into empty files
	copied  int
}

func (a *archiveCopier) copyEntries(archive io.Reader) error {
	for from := tar.NewReader(archive); ; {
		header, err := from.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if err := a.copyEntry(header, from); err != nil {
			return err
		}
	}
}

func (a *archiveCopier) copyEntry(header *tar.Header, data io.Reader) error {
	name, err := filepath.Rel(path.Clean(a.dir), header.Name)
	if err != nil || !filepath.IsLocal(name) || !filepath.IsLocal(a.top) {
		return fmt.Errorf("path %s: is outside the directory: %w", tree.Short(header.Name), cairn.ErrCorrupt)
	}
	if a.special[name] || isPlaceholder(header.Name) {
		return nil
	}
	header.Linkname = cmp.Or(a.targets[header.Name], header.Linkname)
	header.Name, header.Format = path.Join(a.top, name), tar.FormatPAX
	header.Uname, header.Gname = "", "" // These are the node's names for the clients' numbers.
	if header.Typeflag == tar.TypeDir {
		header.Name += "/"
	} else {
		header.Mode &^= unix.S_ISUID | unix.S_ISGID // Root may unpack the files of any user.
	}
	if err := a.to.WriteHeader(header); err != nil {
		return err
	}
	a.copied++
	_, err = io.Copy(a.to, data)
	return err
}
