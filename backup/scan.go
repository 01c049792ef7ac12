package backup

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Before rawLinksVersion, restic replaces the non-UTF-8 bytes in a symbolic link's target with
// U+FFFD, both when it saves and when it restores. The "links" tag therefore records such targets.
const (
	rawLinksVersion = "0.16"
	// maxLinks and maxLinksTag limit the size of the recorded paths and targets, before and after
	// encoding. The tag is part of a command line argument and of every listing.
	maxLinks    = 4 << 20
	maxLinksTag = 32 << 10
	// tooManyLinks is the tag's value if the links exceed a limit. It is not valid base64.
	tooManyLinks = "*"
)

const (
	// noScanVersion is the first version of restic that can omit its own walk for the total size.
	noScanVersion = "0.15"
	// walkers share the walk, because restic cannot start before its end, and a new snapshot has no
	// cached inodes.
	walkers   = 4
	fileBlock = 4096
)

// treeSummary is what a restore needs to know about files, besides restic's data.
type treeSummary struct {
	keepsHoles   bool
	space, bytes int64
	links        []byte // NUL-terminated paths and targets, alternating
	digest       attributeDigest
}

func (s *treeSummary) add(n *tree.Node) error {
	if err := s.digest.add(n); err != nil {
		return err
	}
	size := min(n.Stat.Size, cairn.MaxSize)
	space := (size + fileBlock - 1) / fileBlock * fileBlock
	if s.keepsHoles {
		space = min(space, n.Stat.Blocks*512)
	}
	if tree.IsFile(&n.Stat) {
		space /= max(1, int64(n.Stat.Nlink))
		s.bytes = min(s.bytes+size, cairn.MaxSize)
	}
	s.space = min(s.space+space+fileBlock/4, cairn.MaxSize)
	if !isSymlink(n) || len(s.links) > maxLinks {
		return nil
	}
	target, err := tree.Readlink(n.Dir.FD(), n.Name)
	if err == nil && !utf8.ValidString(target) {
		s.links = fmt.Appendf(s.links, "%s\x00%s\x00", n.Path(), target)
	}
	return err
}

// partialWalk visits one of the equal parts of the top directory, with all that is below it.
type partialWalk struct {
	tree.Each
	part int
	// omitted is nil, or receives the entries that cannot be saved, which then cause no error.
	omitted *omissions
	// isCareful also finds those whose inode or directory is unreadable, at twice the cost.
	isCareful bool
}

// Visit implements tree.Visitor.
func (w partialWalk) Visit(n *tree.Node) (into bool, err error) {
	if w.omitted == nil {
		return w.Each.Visit(n)
	}
	if length := n.PathLength(); length > maxPathLength && length-len(n.Name)-1 <= maxPathLength {
		w.omitted.add(n.Path(), nil)
	}
	if into, err = w.Each.Visit(n); err == nil && into && w.isCareful {
		err = w.checkEntries(n)
	}
	if err != nil {
		w.omitted.add(n.Path(), err)
	}
	return into && err == nil, nil
}

// checkEntries returns an error if a directory cannot be listed, and records its unreadable entries.
func (w partialWalk) checkEntries(n *tree.Node) error {
	dir, err := tree.Open(n.Dir.FD(), n.Name)
	if err != nil {
		return err
	}
	defer dir.Release()
	names, err := dir.Names()
	w.dropUnreadable(dir, names, func(name string, err error) { w.omitted.add(n.Path()+"/"+name, err) })
	return err
}

func (partialWalk) dropUnreadable(dir *tree.Dir, names []string, report func(name string, err error)) []string {
	return slices.DeleteFunc(names, func(name string) bool {
		_, err := dir.Lstat(name)
		if err != nil {
			report(name, err)
		}
		return err != nil
	})
}

// List implements tree.Lister.
func (w partialWalk) List(name string, dir *tree.Dir) ([]string, error) {
	names, err := dir.Names()
	if name == "" {
		names = names[len(names)*w.part/walkers : len(names)*(w.part+1)/walkers]
	}
	if w.isCareful {
		names = w.dropUnreadable(dir, names, func(entry string, err error) {
			if name == "" { // Only Visit knows the path of any other directory.
				w.omitted.add(entry, err)
			}
		})
	}
	return names, err
}

// summarizeTree needs a directory that does not change.
func summarizeTree(ctx context.Context, dir string, keepsHoles bool, walk partialWalk) (treeSummary, error) {
	var parts [walkers]treeSummary
	walks, ctx := errgroup.WithContext(ctx)
	for i := range parts {
		parts[i].keepsHoles = keepsHoles
		own := walk
		own.Each, own.part = parts[i].add, i
		walks.Go(func() error { return visitTree(ctx, dir, own) })
	}
	err := walks.Wait()
	sum := treeSummary{space: fileBlock}
	for _, part := range parts {
		sum.space, sum.bytes = min(sum.space+part.space, cairn.MaxSize), min(sum.bytes+part.bytes, cairn.MaxSize)
		sum.links = append(sum.links, part.links...)
		subtle.XORBytes(sum.digest[:], sum.digest[:], part.digest[:])
	}
	return sum, err
}

// recordSpaceAndSymlinks walks dir and records in b the required space, the non-UTF-8 symbolic link
// targets, and a digest of the extended attributes. found is the version of restic.
func (r *Repository) recordSpaceAndSymlinks(ctx context.Context, b *Backup, dir, found string, omitted *omissions) error {
	keepsHoles := version.AtLeast(found, sparseRestoreVersion)
	sum, err := summarizeTree(ctx, dir, keepsHoles, partialWalk{omitted: omitted})
	if err != nil && omitted != nil {
		sum, err = summarizeTree(ctx, dir, keepsHoles, partialWalk{omitted: omitted, isCareful: true})
	}
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("backup: %w", ctx.Err())
	case err != nil:
		return r.unreadableFilesError(strings.ToValidUTF8(err.Error(), "?"))
	}
	r.progress.setTotal(sum.bytes)
	b.Space, b.attributes = sum.space, sum.digest.String()
	if b.links, err = encodeSymlinkTargets(sum.links); err != nil || b.links != tooManyLinks || version.AtLeast(found, rawLinksVersion) {
		return err
	}
	first, _, _ := bytes.Cut(sum.links, []byte{0})
	return fmt.Errorf("backup: too many symbolic links, such as %s, have a target that is not UTF-8, which restic %s corrupts; install restic %s or later on node %s: %w",
		tree.Short(string(first)), found, rawLinksVersion, r.Node, cairn.ErrPrecondition)
}

func (r *Repository) resticVersion(ctx context.Context) (string, error) {
	found, err := version.Restic().Read(ctx, tool.NewMachine())
	return found, r.translateResticError(err)
}

func walkTree(ctx context.Context, dir string, visit tree.Each) error {
	return visitTree(ctx, dir, visit)
}

func visitTree(ctx context.Context, dir string, visit tree.Visitor) error {
	top, err := tree.Open(unix.AT_FDCWD, dir+"/.") // dir itself may be a symbolic link.
	if err != nil {
		return err
	}
	defer top.Release()
	return tree.Walk(ctx, top, visit)
}

func isSymlink(n *tree.Node) bool { return n.Stat.Mode&unix.S_IFMT == unix.S_IFLNK }

// encodeSymlinkTargets encodes symbolic link targets for the backup's "links" tag, as gzip in
// base64. It returns "" if there are none, and tooManyLinks if they exceed the size limits.
func encodeSymlinkTargets(links []byte) (string, error) {
	if len(links) == 0 {
		return "", nil
	}
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err := w.Write(links)
	if err := errors.Join(err, w.Close()); err != nil {
		return "", err
	}
	if len(links) > maxLinks || base64.RawURLEncoding.EncodedLen(packed.Len()) > maxLinksTag {
		return tooManyLinks, nil
	}
	return base64.RawURLEncoding.EncodeToString(packed.Bytes()), nil
}

// decodeSymlinkTargets returns the symbolic link targets in a backup's "links" tag, by path.
func decodeSymlinkTargets(tag string) (map[string]string, error) {
	if tag == "" || tag == tooManyLinks {
		return nil, nil
	}
	unpacked, err := gzip.NewReader(base64.NewDecoder(base64.RawURLEncoding, strings.NewReader(tag)))
	if err != nil {
		return nil, err
	}
	links, err := io.ReadAll(io.LimitReader(unpacked, maxLinks))
	if err != nil {
		return nil, err
	}
	targets := make(map[string]string)
	for fields := strings.Split(string(links), "\x00"); len(fields) >= 2; fields = fields[2:] {
		targets[fields[0]] = fields[1]
	}
	return targets, nil
}
