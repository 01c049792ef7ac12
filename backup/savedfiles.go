package backup

import (
	"archive/tar"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// SavedFiles reads the files of a backup with their rights. It implements filecopy.Source.
type SavedFiles struct {
	tree  *savedTree
	nodes map[string]savedNode // Each lookup runs restic.
}

// OpenFiles opens the backup of a file share.
func (s *Service) OpenFiles(ctx context.Context, repository, id string) (*SavedFiles, error) {
	t, err := s.Store.openSavedTree(ctx, repository, id)
	return &SavedFiles{t, make(map[string]savedNode)}, err
}

// Stat returns the entry of a clean relative path.
func (f *SavedFiles) Stat(ctx context.Context, name string) (_ *pb.FileEntry, err error) {
	if name == "" {
		return f.tree.describeRoot()
	}
	n, ok := f.nodes[name]
	if !ok {
		if n, err = f.tree.findNode(ctx, name); err != nil {
			return nil, err
		}
		f.nodes[name] = n
	}
	e := &pb.FileEntry{
		Mode: toUnixMode(n.Mode), Uid: uint32(n.UID), Gid: uint32(n.GID), Size: n.Size, LinkTarget: []byte(n.Target),
		Modified: n.Modified.Unix(), ModifiedNanos: uint32(n.Modified.Nanosecond()), Accessed: n.Modified.Unix(), Attributes: make(map[string][]byte),
	}
	for _, attribute := range n.Attributes {
		e.Attributes[attribute.Name] = attribute.Value
	}
	return e, nil
}

func (t *savedTree) describeRoot() (*pb.FileEntry, error) {
	saved, err := t.backup.decodeRootMetadata()
	return &pb.FileEntry{
		Mode: unix.S_IFDIR | saved.Mode, Uid: saved.UID, Gid: saved.GID, Attributes: saved.Attributes, Modified: saved.Modified.Unix(), Accessed: saved.Modified.Unix(),
	}, err
}

func toUnixMode(mode fs.FileMode) uint32 {
	bits := uint32(mode.Perm())
	for flag, bit := range map[fs.FileMode]uint32{
		fs.ModeDir: unix.S_IFDIR, fs.ModeSymlink: unix.S_IFLNK, fs.ModeSetuid: unix.S_ISUID, fs.ModeSetgid: unix.S_ISGID, fs.ModeSticky: unix.S_ISVTX,
	} {
		if mode&flag != 0 {
			bits |= bit
		}
	}
	if mode.IsRegular() {
		bits |= unix.S_IFREG
	}
	return bits
}

// Walk visits a path and all files, directories and links below it, with paths relative to it.
func (f *SavedFiles) Walk(ctx context.Context, name string, visit func(*pb.FileEntry, io.Reader) error) error {
	top, err := f.Stat(ctx, name)
	if err != nil {
		return err
	}
	switch top.GetMode() & unix.S_IFMT {
	case unix.S_IFREG:
		return pipe(ctx, func(ctx context.Context, to io.Writer) error { return f.tree.copyFile(ctx, to, name, top.GetSize()) },
			func(from io.Reader) error { return visit(top, from) })
	case unix.S_IFDIR:
		if err := visit(top, nil); err != nil {
			return err
		}
		n := f.nodes[name]
		if name == "" {
			n = f.tree.root
		}
		n.Name = "top"
		return pipe(ctx, func(ctx context.Context, to io.Writer) error { return f.tree.writeTar(ctx, to, name, n) },
			func(from io.Reader) error { return walkArchive(tar.NewReader(from), visit) })
	}
	return visit(top, nil)
}

// pipe lets read consume the output of write, which ends with io.EOF only if write has succeeded.
func pipe(ctx context.Context, write func(context.Context, io.Writer) error, read func(io.Reader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	from, to := io.Pipe()
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		to.CloseWithError(write(ctx, to))
	}()
	err := read(from)
	cancel()
	from.Close()
	<-exited
	return err
}

func walkArchive(archive *tar.Reader, visit func(*pb.FileEntry, io.Reader) error) error {
	for {
		header, err := archive.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		_, below, _ := strings.Cut(path.Clean(header.Name), "/")
		if below == "" {
			continue
		}
		e := &pb.FileEntry{
			Path: []byte(below), Mode: toUnixMode(header.FileInfo().Mode()), Uid: uint32(header.Uid), Gid: uint32(header.Gid), Size: header.Size,
			Modified: header.ModTime.Unix(), ModifiedNanos: uint32(header.ModTime.Nanosecond()), Accessed: header.ModTime.Unix(),
			LinkTarget: []byte(header.Linkname), Attributes: savedAttributes(header),
		}
		for _, kind := range []string{"access", "default"} {
			if text, ok := header.PAXRecords["SCHILY.acl."+kind]; ok && e.Attributes != nil {
				if e.Attributes["system.posix_acl_"+kind], err = parseACLText(text); err != nil {
					return fmt.Errorf("path %s: %w", tree.Short(below), err)
				}
			}
		}
		if err := visit(e, archive); err != nil {
			return err
		}
	}
}

// parseACLText converts lines such as "user:1000:rw-" to the extended attribute of a POSIX ACL.
func parseACLText(text string) ([]byte, error) {
	const version, noID = 2, 1<<32 - 1
	value := binary.LittleEndian.AppendUint32(nil, version)
	for line := range strings.FieldsSeq(text) {
		kind, rest, _ := strings.Cut(line, ":")
		who, letters, _ := strings.Cut(rest, ":")
		tag, id := map[string]uint32{"user": 0x01, "group": 0x04, "mask": 0x10, "other": 0x20}[kind], uint64(noID)
		var err error
		if who != "" {
			tag <<= 1
			id, err = strconv.ParseUint(who, 10, 32)
		}
		if err != nil || tag == 0 || len(letters) != 3 {
			return nil, fmt.Errorf("restic returned the unknown ACL entry %q: %w", line, cairn.ErrCorrupt)
		}
		for i := range letters {
			if letters[i] != '-' {
				tag |= 4 >> i << 16
			}
		}
		value = binary.LittleEndian.AppendUint64(value, id<<32|uint64(tag))
	}
	return value, nil
}
