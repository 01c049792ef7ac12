package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/internal/fileserver/filecopy"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// namesPerRead is how many names a listing reads before it discards those beyond the page.
	namesPerRead = 8192
	// maxPageBytes ends a page with long link targets early, so that it fits into one message.
	maxPageBytes = 2 << 20
)

// pathError describes a failed access without the raw name, which may be invalid UTF-8.
func pathError(path string, err error) error {
	if wrapper := (*fs.PathError)(nil); errors.As(err, &wrapper) {
		err = wrapper.Err
	}
	switch {
	case errors.Is(err, unix.ENOENT):
		err = cairn.ErrNotFound
	case errors.Is(err, unix.ENOTDIR), errors.Is(err, unix.ELOOP):
		err = fmt.Errorf("it or a part of it is not a directory, but a file or a symbolic link, which is not followed: %w", cairn.ErrInvalid)
	case errors.Is(err, unix.ENAMETOOLONG):
		err = fmt.Errorf("a name in it is too long: %w", cairn.ErrInvalid)
	case errors.Is(err, unix.EACCES):
		err = fmt.Errorf("the server's user may not read it: %w", cairn.ErrPrecondition)
	}
	return fmt.Errorf("path %s: %w", tree.Short(path), err)
}

// listDirectory returns the first limit entries whose names sort after the given one.
func listDirectory(ctx context.Context, root *tree.Dir, path, after string, limit int) (*peerv1.ListFilesResponse, error) {
	parts, err := filecopy.SplitPath(path)
	if err != nil {
		return nil, err
	}
	dir, err := root.Reach(parts)
	if err != nil {
		return nil, pathError(path, err)
	}
	defer dir.Release()
	names, err := firstNames(ctx, dir, after, limit+1)
	if err != nil {
		return nil, pathError(path, err)
	}
	response := &peerv1.ListFilesResponse{HasMore: len(names) > limit}
	size := 0
	for _, name := range names[:min(len(names), limit)] {
		entry, err := describeEntry(dir, name)
		if err != nil {
			return nil, pathError(path+"/"+name, err)
		}
		if size += proto.Size(entry); size > maxPageBytes {
			response.HasMore = true
			break
		}
		response.Files = append(response.Files, entry)
	}
	return response, nil
}

// firstNames returns the n smallest names after the given one. Unlike Dir.Names, it needs no more
// memory for a larger directory.
func firstNames(ctx context.Context, dir *tree.Dir, after string, n int) ([]string, error) {
	file, err := tree.OpenFile(dir.FD(), ".", unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var names []string
	for ctx.Err() == nil {
		batch, err := file.Readdirnames(namesPerRead)
		if errors.Is(err, io.EOF) {
			return names, nil
		}
		if err != nil {
			return nil, err
		}
		names = append(names, slices.DeleteFunc(batch, func(name string) bool { return name <= after || len(names) == n && name > names[n-1] })...)
		slices.Sort(names)
		names = names[:min(len(names), n)]
	}
	return nil, ctx.Err()
}

func describeEntry(dir *tree.Dir, name string) (*pb.SnapshotFile, error) {
	st, err := dir.Lstat(name)
	if err != nil {
		return nil, err
	}
	entry := &pb.SnapshotFile{Name: []byte(name), ModifiedAt: time.Unix(st.Mtim.Unix()).UTC().Format(time.RFC3339)}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		entry.Type, entry.Size = "file", st.Size
	case unix.S_IFDIR:
		entry.Type = "directory"
	case unix.S_IFLNK:
		target, err := tree.Readlink(dir.FD(), name)
		if err != nil {
			return nil, err
		}
		entry.Type, entry.LinkTarget = "symlink", []byte(target)
	case unix.S_IFIFO:
		entry.Type = "fifo"
	case unix.S_IFSOCK:
		entry.Type = "socket"
	default:
		entry.Type = "device"
	}
	return entry, nil
}

// openRegularFile checks the type before it opens the file, because merely opening a device can
// have an effect. A snapshot does not change in between.
func openRegularFile(root *tree.Dir, path string) (*os.File, *pb.SnapshotFile, error) {
	parts, err := filecopy.SplitPath(path)
	if err != nil {
		return nil, nil, err
	}
	if len(parts) == 0 {
		return nil, nil, fmt.Errorf("path: is the root directory; name a file: %w", cairn.ErrInvalid)
	}
	dir, err := root.Reach(parts[:len(parts)-1])
	if err != nil {
		return nil, nil, pathError(path, err)
	}
	defer dir.Release()
	name := parts[len(parts)-1]
	entry, err := describeEntry(dir, name)
	if err != nil {
		return nil, nil, pathError(path, err)
	}
	if entry.GetType() != "file" {
		return nil, nil, fmt.Errorf("path %s: is a %s; only regular files can be downloaded: %w", tree.Short(path), entry.GetType(), cairn.ErrInvalid)
	}
	file, err := tree.OpenFile(dir.FD(), name, unix.O_RDONLY, 0)
	if err != nil {
		return nil, nil, pathError(path, err)
	}
	return file, entry, nil
}
