package drivertest

import (
	"context"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// volumeClauses apply only to block volumes.
var volumeClauses = []clause{
	{name: "volume: a new one is all zeros", run: (*poolCase).testNewVolumeIsZeroed},
	{name: "volume: grows by zeros and never shrinks", needs: cairn.CapResize, run: (*poolCase).testVolumeGrowsButNeverShrinks},
	{name: "volume: grows while it is sealed", needs: cairn.CapResize, offered: canSetReadOnly, run: (*poolCase).testReadOnlyVolumeCanGrow},
	{name: "volume: a revert to a smaller snapshot keeps the size", needs: cairn.CapRevert, run: (*poolCase).testRevertKeepsVolumeSize},
	{name: "volume: a clone may be larger than its snapshot, not smaller", needs: cairn.CapClone, run: (*poolCase).testVolumeCloneMayBeLarger},
	{name: "volume: receiving a larger snapshot grows it", offered: canSendAndReceive, run: (*poolCase).testReceiveGrowsVolume},
	{name: "volume: allocates only written data", offered: isThinProvisioned, run: (*poolCase).testVolumeStaysSparse},
	{name: "volume: is adopted only with its exact size", needs: cairn.CapAdopt, run: (*poolCase).testAdoptVolumeRequiresExactSize},
}

// isThinProvisioned reports whether the pool allocates only the written parts of a volume.
func isThinProvisioned(p drivers.Pool) bool {
	info, err := p.Info(context.Background())
	return err != nil || !info.Thick
}

// testFormatsAreNotMixed checks that a replica keeps its format, and that a pool with only one
// format rejects the other with cairn.ErrNotSupported.
func (c *poolCase) testFormatsAreNotMixed() {
	info, err := c.p.Info(c.ctx)
	c.must(err)
	otherFormatSpec := func(id cairn.ReplicaID) drivers.CreateSpec {
		s := c.createSpec(id, 1, gib)
		if s.Format = cairn.FormatBlock; replicaFormat(c.h.Data) == cairn.FormatBlock {
			s.Format = cairn.FormatFiles
		}
		return s
	}
	errIfExists, errIfAbsent := cairn.ErrExists, cairn.ErrPrecondition
	both := info.Volumes && info.Layout != drivers.LayoutDevice
	if !both {
		errIfExists, errIfAbsent = cairn.ErrNotSupported, cairn.ErrNotSupported
	}
	c.runActions(createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), createUnmanagedAction("theirs", "two"))
	c.runSupportedActions(snapshotAction("r1", 1, "s1"))
	before := c.observePool()
	_, err = c.p.Create(c.ctx, otherFormatSpec("r1"))
	c.expectErrorIs("Create of an existing replica with another format", err, errIfExists)
	if p, ok := c.p.(drivers.Cloner); ok {
		_, err := p.Clone(c.ctx, otherFormatSpec("r2"), "r1", "s1")
		c.expectErrorIs("Clone of a snapshot of another format", err, errIfAbsent)
	}
	if both {
		c.expectPoolUnchanged(before)
		return
	}
	_, err = c.p.Create(c.ctx, otherFormatSpec("r2"))
	c.expectErrorIs("Create with an unsupported format", err, errIfAbsent)
	if p, ok := c.p.(drivers.Adopter); ok {
		_, err := p.Adopt(c.ctx, otherFormatSpec("r2"), "theirs")
		c.expectErrorIs("Adopt with an unsupported format", err, errIfAbsent)
	}
	if p, ok := c.p.(drivers.Receiver); ok {
		c.expectErrorIs("Receive with an unsupported format", p.Receive(c.ctx, drivers.ReceiveSpec{CreateSpec: otherFormatSpec("r2"), Snapshot: "s1"}, forbiddenReader{c}), errIfAbsent)
	}
	c.expectPoolUnchanged(before)
}

// stripSizePrefix returns a volume's fingerprint without its size.
func stripSizePrefix(fingerprint string) string {
	_, rest, _ := strings.Cut(fingerprint, ": ")
	return rest
}

func (c *poolCase) testNewVolumeIsZeroed() {
	c.runActions(createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), createReplicaAction("r2", 1, gib))
	empty := c.observePool().Prints["r2"]
	c.runActions(writeTestDataAction("r2", "two"), deleteReplicaAction("r2", 1), createReplicaAction("r2", 1, gib), createReplicaAction("r3", 1, 2*gib))
	seen := c.observePool()
	if seen.Prints["r2"] != empty || stripSizePrefix(seen.Prints["r3"]) != stripSizePrefix(empty) || stripSizePrefix(seen.Prints["r1"]) == stripSizePrefix(empty) {
		c.Errorf("unwritten volumes:\n%s\nwant %s in r2", seen, shortHash(empty))
	}
}

func (c *poolCase) testVolumeGrowsButNeverShrinks() {
	c.runActions(createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"))
	want := c.observePool().Prints["r1"]
	for range 2 {
		c.must(c.p.(drivers.Resizer).Resize(c.ctx, "r1", 1, 2*gib))
		c.restartPool(runStepWithoutFaults)
		if got := c.observePool().Prints["r1"]; stripSizePrefix(got) != stripSizePrefix(want) || c.mustStat("r1").Size != 2*gib {
			c.Errorf("after an extension: %s\nwant the same data as %s", got, want)
		}
	}
	c.runActions(writeTestDataAction("r1", "two")) // Fill writes up to the last byte, so the new space must be usable.
	before := c.observePool()
	for _, size := range []int64{gib, 2*gib - sector} {
		c.expectErrorIs("Resize of a volume to a smaller size", c.p.(drivers.Resizer).Resize(c.ctx, "r1", 1, size), cairn.ErrNotSupported)
	}
	c.expectErrorIs("Resize to 0", c.p.(drivers.Resizer).Resize(c.ctx, "r1", 1, 0), cairn.ErrInvalid)
	c.expectPoolUnchanged(before)
}

// testReadOnlyVolumeCanGrow simulates a standby that is resized before it receives the active
// replica's data.
func (c *poolCase) testReadOnlyVolumeCanGrow() {
	c.runActions(createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), makeReadOnlyAction("r1", 1))
	want := c.observePool().Prints["r1"]
	c.runActions(resizeAction("r1", 1, 2*gib))
	if got := c.observePool().Prints["r1"]; stripSizePrefix(got) != stripSizePrefix(want) || c.mustStat("r1").Size != 2*gib || !c.mustStat("r1").Sealed {
		c.Errorf("after an extension: %+v with %s\nwant it sealed, with the same data as %s", c.mustStat("r1"), got, want)
	}
	// Fill writes up to the last byte, so the new space must be usable.
	c.runActions(makeWritableAction("r1", 1), writeTestDataAction("r1", "two"))
}

func (c *poolCase) testRevertKeepsVolumeSize() {
	c.runActions(withGrown...)
	before := c.observePool()
	c.runActions(revertAction("r1", 1, "s1"))
	seen := c.observePool()
	if c.mustStat("r1").Size != 2*gib || stripSizePrefix(seen.Prints["r1"]) != stripSizePrefix(before.Prints["r1@s1"]) || seen.Prints["r1@s1"] != before.Prints["r1@s1"] {
		c.Errorf("after a revert:\n%s\nbefore:\n%s", seen, before)
	}
	// Fill writes up to the last byte, so the whole volume must be usable.
	c.runActions(writeTestDataAction("r1", "four"))
}

func (c *poolCase) testVolumeCloneMayBeLarger() {
	c.runActions(withSnapshot...)
	want := c.observePool()
	c.runActions(cloneWithSizeAction("r2", 1, 2*gib, "r1", "s1"))
	if got := c.observePool().Prints["r2"]; stripSizePrefix(got) != stripSizePrefix(want.Prints["r1@s1"]) || c.mustStat("r2").Size != 2*gib {
		c.Errorf("a clone that is larger than its snapshot: %s\nwant the same data as %s", got, want.Prints["r1@s1"])
	}
	c.runActions(writeTestDataAction("r2", "three"))
	before := c.observePool()
	_, err := c.p.(drivers.Cloner).Clone(c.ctx, c.createSpec("r3", 1, gib/2), "r1", "s1")
	c.expectErrorIs("Clone into a smaller volume", err, cairn.ErrDataLoss)
	c.expectPoolUnchanged(before)
}

// testReceiveGrowsVolume simulates a standby that receives the stream of a grown volume before the
// standby itself is resized.
func (c *poolCase) testReceiveGrowsVolume() {
	c.runActions(withTransferred...)
	c.runActions(resizeAction("r1", 1, 2*gib), writeTestDataAction("r1", "three"), snapshotAction("r1", 1, "s3"), transferSnapshotAction("r1", "r2", 1, "s3", "s1"))
	for range 2 {
		if seen := c.observePool(); seen.Prints["r2"] != seen.Prints["r1@s3"] || seen.Prints["r2@s3"] != seen.Prints["r1@s3"] {
			c.Errorf("after a transfer of a grown volume:\n%s", seen)
		}
		c.runActions(resizeAction("r2", 1, 2*gib))
	}
}

// testVolumeStaysSparse checks that every operation that copies a volume preserves its holes.
func (c *poolCase) testVolumeStaysSparse() {
	c.runActions(withSnapshot...)
	c.runSupportedActions(cloneAction("r2", 1, "r1", "s1"), transferSnapshotAction("r1", "r3", 1, "s1", ""), snapshotAction("r1", 1, "s2"), transferSnapshotAction("r1", "r3", 1, "s2", "s1"), revertAction("r1", 1, "s1"), resizeAction("r1", 1, 2*gib))
	const maxAllocated = 8 << 20
	roots, remove, err := readableRoots(c.ctx, c.p, c.observePool().Objects)
	defer remove()
	c.must(err)
	for name, root := range roots {
		if _, allocated, err := c.h.Data.(Volumes).Size(root); err != nil || allocated > maxAllocated {
			c.Errorf("%s allocates %d bytes, %v; want at most %d", name, allocated, err, maxAllocated)
		}
	}
}

func (c *poolCase) testAdoptVolumeRequiresExactSize() {
	c.runActions(createUnmanagedAction("theirs", "one"))
	before := c.observePool()
	for size, want := range map[int64]error{gib / 2: cairn.ErrDataLoss, 2 * gib: cairn.ErrPrecondition} {
		_, err := c.p.(drivers.Adopter).Adopt(c.ctx, c.createSpec("r1", 1, size), "theirs")
		c.expectErrorIs("Adopt of a volume with another size", err, want)
		c.expectPoolUnchanged(before)
	}
	c.runActions(adoptReplicaAction("r1", 1, "theirs"))
}
