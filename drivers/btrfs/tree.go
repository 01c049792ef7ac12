package btrfs

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// A snapshot that the kernel cannot send is transferred as an archive of its file tree, together
// with the UUID that a native stream would carry. The receiver records the UUID, so the next stream
// can be native again.

// treeHeader follows treeMagic and precedes the archive.
type treeHeader struct {
	Snapshot identity
	Base     uuid // UUID of the base; zero for a full archive
}

// identity identifies a snapshot in a native stream.
type identity struct {
	UUID    uuid
	Changed uint64
}

// streamIdentity returns the UUID and generation that identify s in a stream. A received subvolume
// uses the UUID of the subvolume that it was copied from, as in the kernel's send_subvol_begin.
func (s subvolume) streamIdentity() identity {
	if s.Received != (uuid{}) {
		return identity{s.Received, s.Changed}
	}
	return identity{s.UUID, s.Changed}
}

func archiveLabel(snap, base cairn.SnapshotID) archive.Label {
	return archive.Label{Tree: string(snap), Base: string(base)}
}

// sendFileArchive writes a snapshot, or its differences from a base, as a file archive.
func (o *op) sendFileArchive(spec drivers.SendSpec, paths []string, version int, w io.Writer) error {
	snapshot, top, err := openSubvolume(paths[0])
	if err != nil {
		return err
	}
	defer top.Release()
	head, d := treeHeader{Snapshot: snapshot.streamIdentity()}, archive.Diff{Tree: top}
	if len(paths) > 1 {
		base, top, err := openSubvolume(paths[1])
		if err != nil {
			return err
		}
		defer top.Release()
		head.Base, d.Base, d.Unchanged = base.streamIdentity().UUID, top, newFileUnchangedPredicate(d.Tree.FD(), top.FD())
	}
	if _, err := io.WriteString(w, treeMagic); err != nil {
		return err
	}
	if err := binary.Write(w, binary.LittleEndian, head); err != nil {
		return err
	}
	return d.Write(o.ctx, w, archiveLabel(spec.Snapshot, spec.Base), version)
}

func openSubvolume(path string) (subvolume, *tree.Dir, error) {
	s, err := statSubvolume(path)
	if err != nil {
		return subvolume{}, nil, err
	}
	top, err := tree.Open(unix.AT_FDCWD, path)
	return s, top, err
}

// receiveFileArchive creates a subvolume from the output of sendFileArchive.
func (o *op) receiveFileArchive(path string, spec drivers.ReceiveSpec, in *bufio.Reader) error {
	if _, err := in.Discard(len(treeMagic)); err != nil {
		return err
	}
	var head treeHeader
	if err := binary.Read(in, binary.LittleEndian, &head); err != nil {
		return fmt.Errorf("tree of files: %w", err)
	}
	stream, err := archive.Open(in, archiveLabel(spec.Snapshot, spec.Base))
	if err != nil {
		return err
	}
	if err := o.createArchiveTargetSubvolume(path, spec.Base, head.Base); err != nil {
		return err
	}
	top, err := tree.Open(unix.AT_FDCWD, path)
	if err != nil {
		return err
	}
	defer top.Release()
	err = o.runModifyingStep("receive tree", func() error {
		missing, err := stream.Apply(o.ctx, top, tree.DoUntilCancelled(o.ctx))
		if err == nil && missing != (archive.Missing{}) {
			err = fmt.Errorf("tree of files: cannot store %s: %w", missing, cairn.ErrNotSupported)
		}
		return err
	})
	if err != nil {
		return err
	}
	if err := o.runModifyingStep("set received", func() error { return setReceivedUUID(top, head.Snapshot) }); err != nil {
		return err
	}
	return o.setReadOnly(path, true)
}

// createArchiveTargetSubvolume creates the subvolume into which an archive is unpacked. It is
// empty, or a snapshot of the base, whose UUID must match the sender's.
func (o *op) createArchiveTargetSubvolume(path string, base cairn.SnapshotID, id uuid) error {
	if base == "" {
		return o.createSubvolume(path)
	}
	from := o.replicaPath("snapshots", string(base))
	s, err := statSubvolume(from)
	if err != nil {
		return err
	}
	if s.UUID != id && s.Received != id {
		return fmt.Errorf("base %s: is not the one that the stream starts from: %w", base, cairn.ErrPrecondition)
	}
	return o.snapshotSubvolume("begin tree", from, path, false)
}

// receivedSubvolArgs is struct btrfs_ioctl_received_subvol_args of linux/btrfs.h.
type receivedSubvolArgs struct {
	Of     identity
	At     uint64
	Times  [4]uint64
	Flags  uint64
	Unused [16]uint64
}

const setReceivedSubvol = 0xc0c89425 // BTRFS_IOC_SET_RECEIVED_SUBVOL

// setReceivedUUID records a subvolume as the received copy of a snapshot, as "btrfs receive" does.
// Later incremental streams use the record to find their base.
func setReceivedUUID(top *tree.Dir, original identity) error {
	if err := ioctl(top.FD(), setReceivedSubvol, unsafe.Pointer(&receivedSubvolArgs{Of: original})); err != nil {
		return fmt.Errorf("set received subvolume: %w", err)
	}
	return nil
}
