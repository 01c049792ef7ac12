package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

func (z *ZFS) runSend(c *call) error {
	h, offset, s, base, err := z.resolveSendArgs(c)
	if err != nil {
		return err
	}
	body, err := z.packSnapshot(s)
	if err != nil {
		return err
	}
	remaining := s.state.sizeNotSharedWith(base) * int64(len(body)-min(offset, len(body))) / int64(len(body))
	if c.hasFlag('n') != c.hasFlag('P') {
		return notSimulatedError("%s", c.cmd)
	}
	if c.hasFlag('n') {
		z.printSendSizeEstimate(c, h, remaining, s)
		return nil
	}
	if s.dataset.isKeyUnavailable() && h.Raw == nil {
		return newToolError("warning: cannot send '%s': dataset key must be loaded", s.fullName())
	}
	h.Offset = offset
	stream, err := encodeStream(h, body)
	if err != nil {
		return err
	}
	c.stdout.Write(stream)
	s.sending++
	c.sent = s
	return nil
}

// releaseSentSnapshot marks the sent snapshot as no longer busy, after the command's output is
// written.
func (z *ZFS) releaseSentSnapshot(c *call) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if c.sent != nil {
		c.sent.sending--
	}
}

// packSnapshot serializes the files of a snapshot as a stream body.
func (z *ZFS) packSnapshot(s *snapshot) ([]byte, error) {
	nodes, err := packTree(s.contentsDir(), skipNothing)
	if err != nil {
		return nil, err
	}
	return encodeStreamBody(nodes)
}

// resolveSendArgs returns the header, start offset, snapshot and base state of a send command.
func (z *ZFS) resolveSendArgs(c *call) (h header, offset int, s *snapshot, base state, err error) {
	if c.hasFlag('t') {
		if len(c.args) > 0 || c.hasFlag('i') || c.hasFlag('p') {
			return h, 0, nil, nil, notSimulatedError("%s", c.cmd)
		}
		return z.resolveResumeToken(c, c.flagValue('t', ""))
	}
	if len(c.args) != 1 || !strings.Contains(c.args[0], "@") {
		return h, 0, nil, nil, notSimulatedError("%s", c.cmd)
	}
	if s, err = z.openSnapshot(c.args[0]); err != nil {
		return h, 0, nil, nil, err
	}
	h = header{Name: s.fullName(), To: s.guid, Creation: s.creation}
	if c.hasFlag('i') {
		if h.From, base, err = z.resolveIncrementalBase(c, s, c.flagValue('i', "")); err != nil {
			return h, 0, nil, nil, err
		}
	}
	if c.hasFlag('p') {
		h.WithProps, h.SnapProps = true, sortedPairs(s.props)
		all := maps.Clone(s.dataset.received)
		maps.Copy(all, s.dataset.props)
		h.Props = sortedPairs(all)
	}
	switch l := s.dataset.encryption; {
	case l != nil && c.hasFlag('p') && !c.hasFlag('w'):
		return h, 0, nil, nil, newToolError("cannot send %[1]s: encrypted dataset %[2]s may not be sent with properties without the raw flag\nwarning: cannot send '%[1]s': backup failed", s.fullName(), s.dataset.name)
	case l != nil && c.hasFlag('w'):
		h.Raw = &rawKey{l.cipher, l.format, l.key}
	case l == nil:
		h.Embedded = c.hasFlag('e') || c.hasFlag('w')
	}
	return h, 0, s, base, nil
}

func sortedPairs(props map[string]string) (all [][2]string) {
	for _, name := range slices.Sorted(maps.Keys(props)) {
		all = append(all, [2]string{name, props[name]})
	}
	return all
}

// resolveIncrementalBase finds the snapshot or bookmark that an incremental stream starts from.
func (z *ZFS) resolveIncrementalBase(c *call, s *snapshot, from string) (guid uint64, base state, err error) {
	if !strings.ContainsAny(from, "@#") {
		return 0, nil, notSimulatedError("send -i %s", from)
	}
	if from[0] == '@' || from[0] == '#' {
		from = s.dataset.name + from
	}
	what := "warning: cannot send '" + s.fullName() + "'"
	e, ok := z.findEntity(from)
	switch {
	case strings.Contains(from, "@") && !ok:
		return 0, nil, newToolError("cannot open '%s': %s", from, msgNoDataset)
	case !ok && c.hasFlag('n'):
		return 0, nil, newToolError("%s: No such process", what)
	case !ok:
		return 0, nil, newToolError("%s: incremental source (%s) does not exist", what, from)
	case e.identity().createtxg >= s.createtxg || !z.isInSnapshotLineage(e, s):
		return 0, nil, newToolError("%s: not an earlier snapshot from the same fs", what)
	}
	if e.snap != nil {
		return e.snap.guid, e.snap.state, nil
	}
	for _, other := range e.bookmark.dataset.snapshots {
		if other.guid == e.bookmark.guid {
			base = other.state
		}
	}
	return e.bookmark.guid, base, nil
}

// isInSnapshotLineage reports whether e belongs to the same file system as s, or to an ancestor
// from which that file system was cloned.
func (z *ZFS) isInSnapshotLineage(e entity, s *snapshot) bool {
	for d := s.dataset; d != nil; d = d.origin.dataset {
		if e.fileSystem() == d {
			return true
		}
		if d.origin == nil {
			return false
		}
	}
	return false
}

// resolveResumeToken is like resolveSendArgs for a resume token.
func (z *ZFS) resolveResumeToken(c *call, token string) (h header, offset int, s *snapshot, base state, err error) {
	parsed, offset, err := parseResumeToken(token)
	if err != nil {
		return h, 0, nil, nil, err
	}
	if c.hasFlag('P') {
		parsed.printResumeToken(c, offset)
	}
	e, ok := z.findEntity(parsed.Name)
	switch p := z.findImportedPool(parsed.Name); {
	case p != nil && p.suspended:
		return h, 0, nil, nil, notSimulatedError("send -t from a suspended pool")
	case ok && e.snap.guid == parsed.To:
	case z.hasSnapshotWithGUID(parsed.To) && parsed.From != 0 && c.hasFlag('n'):
		// Simulate a quirk of zfs. If the resume token's GUID matches a received copy of the
		// snapshot, zfs picks that copy. It then fails, because the copy's file system lacks the
		// base snapshot.
		return h, 0, nil, nil, newResumeError("Invalid cross-device link")
	case z.hasSnapshotWithGUID(parsed.To):
		return h, 0, nil, nil, notSimulatedError("a token of a snapshot that has another name now")
	case !ok:
		return h, 0, nil, nil, newResumeError("'%s' used in the initial send no longer exists", parsed.Name)
	default:
		return h, 0, nil, nil, newResumeError("'%s' is no longer the same snapshot used in the initial send", parsed.Name)
	}
	s = e.snap
	h = header{Name: s.fullName(), To: s.guid, From: parsed.From, Creation: s.creation}
	if l := s.dataset.encryption; l != nil && parsed.Raw != nil {
		h.Raw = &rawKey{l.cipher, l.format, l.key}
	}
	if parsed.From == 0 {
		return h, offset, s, nil, nil
	}
	for _, other := range s.dataset.snapshots {
		if other.guid == parsed.From {
			return h, offset, s, other.state, nil
		}
	}
	for _, b := range s.dataset.bookmarks {
		if b.guid == parsed.From {
			return h, offset, s, nil, nil
		}
	}
	return h, 0, nil, nil, newResumeError("incremental source %#x no longer exists", parsed.From)
}

// hasSnapshotWithGUID reports whether any snapshot has the given GUID.
func (z *ZFS) hasSnapshotWithGUID(guid uint64) bool {
	for _, d := range z.datasets {
		if slices.ContainsFunc(d.snapshots, func(s *snapshot) bool { return s.guid == guid }) {
			return true
		}
	}
	return false
}

// newResumeError is like newToolError for "send -t", which exits with 255.
func newResumeError(format string, args ...any) error {
	return &failure{text: "cannot resume send: " + fmt.Sprintf(format, args...), code: 255}
}

// printResumeToken prints the contents of a resume token as "send -nP" does.
func (h header) printResumeToken(c *call, offset int) {
	fmt.Fprintf(&c.stdout, "resume token contents:\nnvlist version: 0\n")
	if h.From != 0 {
		fmt.Fprintf(&c.stdout, "\tfromguid = %#x\n", h.From)
	}
	fmt.Fprintf(&c.stdout, "\tobject = %#x\n\toffset = %#x\n\tbytes = %#x\n\ttoguid = %#x\n\ttoname = %s\n", 2, offset, offset, h.To, h.Name)
}

// printSendSizeEstimate prints the size of a stream as "send -nP" does.
func (z *ZFS) printSendSizeEstimate(c *call, h header, bytes int64, s *snapshot) {
	from := ""
	if c.hasFlag('t') {
		from = z.findNameByGUID(h.From, s.dataset)
	} else if c.hasFlag('i') {
		from = c.flagValue('i', "")
		if from[0] == '@' || from[0] == '#' {
			from = s.dataset.name + from
		}
	}
	if from != "" {
		fmt.Fprintf(&c.stdout, "incremental\t%s\t%s\t%d\n", from, s.fullName(), bytes)
	} else {
		fmt.Fprintf(&c.stdout, "full\t%s\t%d\n", s.fullName(), bytes)
	}
	fmt.Fprintf(&c.stdout, "size\t%d\n", bytes)
}

// findNameByGUID returns the full name of d's snapshot or bookmark with the given GUID, or "".
func (z *ZFS) findNameByGUID(guid uint64, d *dataset) string {
	for _, s := range d.snapshots {
		if s.guid == guid {
			return s.fullName()
		}
	}
	for _, b := range d.bookmarks {
		if b.guid == guid {
			return b.fullName()
		}
	}
	return ""
}
