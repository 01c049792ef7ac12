package changes

import "encoding/binary"

// This file asserts the invariant of DESIGN.md, apart from the code that maintains it. Each check
// precedes the step that would do harm, and does no I/O. The caller must not hold Record.mu.

// assertHead checks what Store is about to return, and the changes that it has added to the tree.
func (t *tree) assertHead(h head, bookmarks []Bookmark, added map[change]Revision) error {
	var previous Revision
	for _, b := range bookmarks {
		// A later change would otherwise pass for a part of the bookmark's point.
		if b.Revision <= previous+Revision(b.Earlier) || b.Revision >= h.Now {
			return t.violated.Report("record of changes: a bookmark of revision %d is not between %d and %d", b.Revision, previous, h.Now)
		}
		previous = b.Revision
	}
	if h.Root.Newest > h.Now {
		return t.violated.Report("record of changes: revision %d is ahead of the clock at %d", h.Root.Newest, h.Now)
	}
	for c, revision := range added {
		if !c.isTrim && revision > h.Root.Newest {
			return t.violated.Report("record of changes: the tree lacks revision %d at byte %d", revision, c.Start)
		}
	}
	if size := binary.Size(h) + len(bookmarks)*BookmarkSize; size > MaxHeadSize {
		return t.violated.Report("record of changes: the head has %d bytes", size)
	}
	return nil
}

// assertPage checks the page of a node before it is written. The old one must survive a crash.
func (t *tree) assertPage(old, next node, children []ref) error {
	if old.Hash != 0 && t.pageIndex(old) == t.pageIndex(next) {
		return t.violated.Report("record of changes: the page for byte %d is overwritten in place", old.start)
	}
	for _, child := range children {
		if child.Newest > next.Newest { // A search would skip the child.
			return t.violated.Report("record of changes: revision %d is below a page of revision %d", child.Newest, next.Newest)
		}
	}
	return nil
}
