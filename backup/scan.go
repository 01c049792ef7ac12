package backup

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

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

// recordSpaceAndSymlinks walks dir and records in b what a restore needs besides restic's data: the
// required space, the non-UTF-8 symbolic link targets, and a digest of the extended attributes.
func (r *Repository) recordSpaceAndSymlinks(ctx context.Context, b *Backup, dir string) error {
	const block = 4096
	found, err := r.resticVersion(ctx)
	if err != nil {
		return err
	}
	keepsHoles := version.AtLeast(found, sparseRestoreVersion)
	var links []byte // NUL-terminated paths and targets, alternating
	b.Space = block
	var digest attributeDigest
	err = walkTree(ctx, dir, func(n *tree.Node) error {
		if err := digest.add(n); err != nil {
			return err
		}
		space := (min(n.Stat.Size, cairn.MaxSize) + block - 1) / block * block
		if keepsHoles {
			space = min(space, n.Stat.Blocks*512)
		}
		if tree.IsFile(&n.Stat) {
			space /= max(1, int64(n.Stat.Nlink))
		}
		b.Space = min(b.Space+space+block/4, cairn.MaxSize)
		if !isSymlink(n) || len(links) > maxLinks {
			return nil
		}
		target, err := tree.Readlink(n.Dir.FD(), n.Name)
		if err == nil && !utf8.ValidString(target) {
			links = fmt.Appendf(links, "%s\x00%s\x00", n.Path(), target)
		}
		return err
	})
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("backup: %w", ctx.Err())
	case err != nil:
		return r.unreadableFilesError(strings.ToValidUTF8(err.Error(), "?"))
	}
	b.attributes = digest.String()
	if b.links, err = encodeSymlinkTargets(links); err != nil || b.links != tooManyLinks || version.AtLeast(found, rawLinksVersion) {
		return err
	}
	first, _, _ := bytes.Cut(links, []byte{0})
	return fmt.Errorf("backup: too many symbolic links, such as %s, have a target that is not UTF-8, which restic %s corrupts; install restic %s or later on node %s: %w",
		tree.Short(string(first)), found, rawLinksVersion, r.Node, cairn.ErrPrecondition)
}

func (r *Repository) resticVersion(ctx context.Context) (string, error) {
	found, err := version.Restic().Read(ctx, tool.NewMachine())
	return found, r.translateResticError(err)
}

func walkTree(ctx context.Context, dir string, visit tree.Each) error {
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
