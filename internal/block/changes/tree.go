package changes

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	// PageSize is the size of each node of the tree.
	PageSize = 4096
	// PagesPer256MiB is enough for both slots of eight leaves and their ancestors.
	PagesPer256MiB = 2 * (8 + depth - 1)

	// The levels cover 64 KiB (a unit), 32 MiB (a leaf), 8 GiB, 2 TiB and 512 TiB.
	depth = 4
	// maxReads keeps a search within seconds on a spinning disk.
	maxReads = 512
	// maxWrites limits the concurrent writes, which share their waits for a pool's snapshots.
	maxWrites = 32
)

// A ref describes a subtree.
type ref struct {
	Newest Revision
	// Hash is that of the page, with the page's slot as its lowest bit. It is 0 if all units have the
	// same revision, and then no page is stored.
	Hash uint64
}

func hashPage(page []byte, slot uint64) uint64 { return xxhash.Sum64(page)<<2 | 2 | slot }

// entrySize returns the size of an encoded ref. That of a unit has no hash.
func entrySize(level int) int {
	if level == 1 {
		return 8
	}
	return 16
}

type node struct {
	ref
	level int
	start int64
}

type tree struct {
	pages     Pages
	logger    *slog.Logger
	violated  block.ViolationHandler
	damageLog *rate.Sometimes
	spans     [depth + 1]int64 // the bytes that a node covers, by level
	maxReads  int64
}

// Shape is zero, except in simulations of small volumes.
type Shape struct {
	UnitSize int64
	// Fanout is the number of entries in each page, and the number of pages that a search reads.
	Fanout int64
}

func newTree(cfg Config) tree {
	t := tree{
		pages: cfg.Pages, logger: cfg.Logger, violated: cfg.Violated,
		damageLog: &rate.Sometimes{Interval: time.Minute}, maxReads: cmp.Or(cfg.Shape.Fanout, maxReads),
	}
	t.spans[0] = cmp.Or(cfg.Shape.UnitSize, UnitSize)
	for level := 1; level <= depth; level++ {
		t.spans[level] = t.spans[level-1] * cmp.Or(cfg.Shape.Fanout, int64(PageSize/entrySize(level)))
	}
	return t
}

func (t *tree) rangeOf(n node) drivers.Range {
	return drivers.Range{Start: n.start, End: n.start + t.spans[n.level]}
}

func (t *tree) child(n node, i int, r ref) node {
	return node{r, n.level - 1, n.start + int64(i)*t.spans[n.level-1]}
}

// pageIndex numbers the nodes in preorder, so that none moves when the volume grows.
func (t *tree) pageIndex(n node) int64 {
	var earlier int64
	for level := 1; level <= depth; level++ {
		if earlier += n.start / t.spans[level]; level > n.level {
			earlier++
		}
	}
	return 2*earlier + int64(n.Hash&1)
}

// read returns the children of a node. Without a valid page, all have its newest revision.
func (t *tree) read(ctx context.Context, n node) []ref {
	children := slices.Repeat([]ref{{Newest: n.Newest}}, int(t.spans[n.level]/t.spans[n.level-1]))
	if n.Hash == 0 {
		return children
	}
	page := make([]byte, PageSize)
	err := t.pages.ReadPage(ctx, page, t.pageIndex(n))
	if err == nil && hashPage(page, n.Hash&1) != n.Hash {
		err = cairn.ErrCorrupt
	}
	if err != nil {
		if ctx.Err() == nil && !errors.Is(err, cairn.ErrNotFound) { // A deleted snapshot is no loss.
			t.damageLog.Do(func() {
				t.logger.Warn("changes: cannot read a page, so its range counts as changed", "offset", n.start, "bytes", t.spans[n.level], "error", err)
			})
		}
		return children
	}
	for i := range children {
		entry := page[i*entrySize(n.level):]
		if children[i].Newest = Revision(binary.BigEndian.Uint64(entry)); n.level > 1 {
			children[i].Hash = binary.BigEndian.Uint64(entry[8:])
		}
	}
	return children
}

// search finds the units above a revision. It shortens its range when it has read enough.
type search struct {
	*tree
	after  Revision
	within drivers.Range
	reads  int64
	found  block.Ranges
}

func (s *search) visit(ctx context.Context, n node) {
	switch r := s.rangeOf(n); {
	case n.Newest <= s.after || !overlap(r, s.within):
	case n.Hash == 0:
		s.found = block.AppendRange(s.found, r)
	case s.reads >= s.maxReads && r.Start > s.within.Start:
		s.within.End = r.Start
	default:
		s.reads++
		for i, child := range s.read(ctx, n) {
			s.visit(ctx, s.child(n, i, child))
		}
	}
}

type datedChange struct {
	change
	revision Revision
}

// update returns the root of a tree that includes some changes. It overwrites no page of the old one.
func (t *tree) update(ctx context.Context, root ref, changes map[change]Revision) (ref, error) {
	// Trims come last, because their effect depends on whether a unit was ever written.
	dated := make([]datedChange, 0, len(changes))
	for _, isTrim := range []bool{false, true} {
		for c, revision := range changes {
			if c.isTrim == isTrim {
				dated = append(dated, datedChange{c, revision})
			}
		}
	}
	u := &updater{tree: t}
	u.writes.SetLimit(maxWrites)
	root = u.apply(ctx, node{ref: root, level: depth}, dated)
	if err := u.writes.Wait(); err != nil {
		return root, fmt.Errorf("write the record of changes: %w", err)
	}
	return root, nil
}

type updater struct {
	*tree
	writes errgroup.Group
}

// apply returns a subtree with the changes that overlap it.
func (u *updater) apply(ctx context.Context, n node, changes []datedChange) ref {
	r := u.rangeOf(n)
	isPartial := func(c datedChange) bool { return c.Start > r.Start || c.End < r.End }
	newest := n.Newest
	for _, c := range changes {
		newest = max(newest, c.revision)
	}
	// A crash can cover terabytes, whose old pages need not be read.
	if slices.ContainsFunc(changes, func(c datedChange) bool { return c.revision == newest && !c.isTrim && !isPartial(c) }) {
		return ref{Newest: newest}
	}
	if len(changes) == 0 || n.Hash == 0 && !slices.ContainsFunc(changes, isPartial) {
		for _, c := range changes {
			if !c.isTrim || n.Newest != 0 {
				n.Newest = max(n.Newest, c.revision)
			}
		}
		return n.ref
	}
	children, span := u.read(ctx, n), u.spans[n.level-1]
	byChild := make(map[int64][]datedChange)
	for _, c := range changes {
		for i := max(0, c.Start-r.Start) / span; r.Start+i*span < min(c.End, r.End); i++ {
			byChild[i] = append(byChild[i], c)
		}
	}
	for _, i := range slices.Sorted(maps.Keys(byChild)) {
		children[i] = u.apply(ctx, u.child(n, int(i), children[i]), byChild[i])
	}
	return u.write(ctx, n, children)
}

// write starts to store a node in the slot that it does not use.
func (u *updater) write(ctx context.Context, n node, children []ref) ref {
	if !slices.ContainsFunc(children, func(r ref) bool { return r != ref{Newest: children[0].Newest} }) {
		return children[0]
	}
	old, page := n, make([]byte, 0, PageSize)
	for _, child := range children {
		if page = binary.BigEndian.AppendUint64(page, uint64(child.Newest)); n.level > 1 {
			page = binary.BigEndian.AppendUint64(page, child.Hash)
		}
		n.Newest = max(n.Newest, child.Newest)
	}
	page = page[:PageSize]
	n.Hash = hashPage(page, ^n.Hash&1)
	u.writes.Go(func() error {
		if err := u.assertPage(old, n, children); err != nil {
			return err
		}
		return u.pages.WritePage(ctx, page, u.pageIndex(n))
	})
	return n.ref
}
