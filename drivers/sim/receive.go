package sim

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// receiveOp is the state of one "zfs receive".
type receiveOp struct {
	*header
	body  []byte
	fault streamFault
	set   []setting // properties given with -o
	name  string    // name of the destination file system
	snap  string    // name of the snapshot to create
	to    *dataset  // destination; nil if it does not exist yet
	what  string
}

func (z *ZFS) runReceive(c *call) error {
	if c.hasFlag('A') {
		return z.abortReceive(c)
	}
	for _, word := range c.opts['o'] {
		if name, _, _ := strings.Cut(word, "="); properties[name].readonly {
			return newToolError("cannot receive: invalid property '%s'", name)
		}
	}
	set, err := parseSettings(c.opts['o'], filesystem, true, "cannot receive")
	if err != nil {
		return err
	}
	if p := z.findImportedPool(c.args[0]); p != nil && p.suspended {
		return notSimulatedError("a receive into a suspended pool")
	}
	r := &receiveOp{set: set}
	r.header, r.body, r.fault = decodeStream(c.stdin)
	switch {
	case r.header == nil && r.fault == badMagic:
		return newToolError("cannot receive: invalid stream (bad magic number)")
	case r.header == nil:
		return newToolError("cannot receive: failed to read from stream")
	}
	var named bool
	r.name, r.snap, named = strings.Cut(c.args[0], "@")
	if !named {
		_, r.snap, _ = strings.Cut(r.Name, "@")
	}
	r.to = z.datasets[r.name]
	if err := r.checkDestination(z, c); err != nil {
		return err
	}
	if done, err := r.checkKernelPreconditions(z, c); done || err != nil {
		return err
	}
	if err := r.checkQuota(z, c); err != nil {
		return err
	}
	if r.fault != intact {
		return r.failIncompleteStream(z, c)
	}
	if p := z.partialReceiveOf(r.to); p != nil && p.after != r.to.latestSnapshot() && !c.hasFlag('F') {
		return newToolError("%s: kernel modules must be upgraded to receive this stream.", r.what)
	}
	return r.commitSnapshot(z, c)
}

// isResume reports whether the stream resumes an interrupted one.
func (r *receiveOp) isResume() bool { return r.Offset > 0 }

// checkDestination performs the checks that libzfs makes before it calls the kernel.
func (r *receiveOp) checkDestination(z *ZFS, c *call) error {
	r.what = "cannot receive new filesystem stream"
	if r.From != 0 || r.isResume() {
		r.what = "cannot receive incremental stream"
	}
	if r.isResume() {
		r.what = "cannot receive resume stream"
	}
	fresh := r.From == 0 && !r.isResume()
	switch {
	case r.to != nil && fresh && !c.hasFlag('F'):
		return newToolError("%s: destination '%s' exists\nmust specify -F to overwrite it", r.what, r.name)
	case r.to != nil && fresh && len(r.to.snapshots) > 0:
		return newToolError("%s: destination has snapshots (eg. %s)\nmust destroy them to overwrite it", r.what, r.to.snapshots[0].fullName())
	case r.to != nil && fresh && r.to.origin != nil:
		return newToolError("%s: destination '%s' is a clone\nmust destroy it to overwrite it", r.what, r.name)
	case r.to != nil && fresh && (r.to.encryption != nil || r.Raw != nil):
		return newToolError("%s: zfs receive -F cannot be used to destroy an encrypted filesystem or overwrite an unencrypted one with an encrypted one", r.what)
	case r.to == nil && (!fresh || !strings.Contains(r.name, "/")):
		return newToolError("%s: destination '%s' does not exist", r.what, r.name)
	}
	if r.to != nil {
		return nil
	}
	parent := r.name[:strings.LastIndexByte(r.name, '/')]
	if z.datasets[parent] == nil {
		return newToolError("cannot open '%s': %s\n%s: unable to restore to destination", parent, msgNoDataset, r.what)
	}
	return nil
}

// checkKernelPreconditions performs the kernel's checks. done means that the snapshot already
// exists.
func (r *receiveOp) checkKernelPreconditions(z *ZFS, c *call) (done bool, err error) {
	if err := z.checkInjectedFaults(r.what, r.name); err != nil {
		return false, err
	}
	if err := r.checkStreamEncryption(z, c); err != nil || r.to == nil {
		return false, err
	}
	if p := r.to.partial; p != nil && !r.isResume() {
		return false, newToolError("%s: destination %s contains partially-complete state from \"zfs receive -s\".", r.what, r.name)
	} else if r.isResume() && (p == nil || p.To != r.To || len(p.body) != r.Offset) {
		return false, newToolError("%s: kernel modules must be upgraded to receive this stream.", r.what)
	}
	if r.From == 0 {
		return false, nil
	}
	if r.to.findSnapshot(r.snap) != nil {
		if slices.ContainsFunc(r.to.snapshots, func(s *snapshot) bool { return s.guid == r.To }) {
			return true, nil
		}
		return false, newToolError("cannot restore to %s@%s: destination already exists", r.name, r.snap)
	}
	at := slices.IndexFunc(r.to.snapshots, func(s *snapshot) bool { return s.guid == r.From })
	if at < 0 {
		return false, newToolError("%s: most recent snapshot of %s does not\nmatch incremental source", r.what, r.name)
	}
	if c.hasFlag('F') {
		return false, nil
	}
	isRawAfterOthers := r.Raw != nil && !r.isResume() && at < len(r.to.snapshots)-1
	if isRawAfterOthers || !r.to.last.equal(z.currentFileMeta(r.to)) || r.to.snapshots[at].createtxg < r.to.lastChangeTxg() {
		return false, newToolError("%s: destination %s has been modified\nsince most recent snapshot", r.what, r.name)
	}
	return false, nil
}

// checkStreamEncryption rejects a stream that is incompatible with the destination's encryption, or
// that needs a key that is not loaded.
func (r *receiveOp) checkStreamEncryption(z *ZFS, c *call) error {
	into := r.to
	if into == nil {
		into = z.datasets[r.name[:strings.LastIndexByte(r.name, '/')]]
	}
	switch {
	case r.Raw != nil && r.to != nil && r.to.encryption != nil && r.to.encryption.key != r.Raw.Key:
		return newToolError("%s: IV set guid mismatch. See the 'zfs receive' man page section\n discussing the limitations of raw encrypted send streams.", r.what)
	case r.Raw != nil && (r.to == nil || r.to.encryption != nil), r.Raw == nil && into.encryption == nil:
		return nil
	case r.Raw == nil && !r.Embedded && into.encryption.loaded:
		return nil
	case r.Raw != nil:
		return newToolError("%s: cannot perform raw receive on top of existing unencrypted dataset", r.what)
	case !into.encryption.loaded:
		return newToolError("%s: inherited key must be loaded", r.what)
	case c.hasFlag('s'):
		return newToolError("%s: kernel modules must be upgraded to receive this stream.", r.what)
	}
	return newToolError("%s: incompatible embedded data stream feature with encrypted receive.", r.what)
}

// lastChangeTxg returns the transaction group of the newest snapshot that differs from its
// predecessor, or 0.
func (d *dataset) lastChangeTxg() uint64 {
	for i := len(d.snapshots) - 1; i > 0; i-- {
		now, before := d.snapshots[i].state, d.snapshots[i-1].state
		if len(now) != len(before) || now.sizeNotSharedWith(before) > 0 {
			return d.snapshots[i].createtxg
		}
	}
	return 0
}

// checkQuota rejects a new file system that would exceed an ancestor's quota.
func (r *receiveOp) checkQuota(z *ZFS, c *call) error {
	parent := z.datasets[r.name[:max(0, strings.LastIndexByte(r.name, '/'))]]
	if r.to != nil || parent == nil || int64(len(r.body)) <= z.freeSpace(parent) {
		return nil
	}
	if c.hasFlag('s') {
		if err := r.createDestination(z); err != nil {
			return err
		}
		r.to.incomplete, r.to.partial = true, &partialReceive{header: *r.header}
	}
	return newToolError("%s: destination %s space quota exceeded.", r.what, r.name)
}

// failIncompleteStream returns the error for a truncated or damaged stream. With -s it retains the
// received data for resuming.
func (r *receiveOp) failIncompleteStream(z *ZFS, c *call) error {
	reason := "incomplete stream"
	if r.fault == damaged {
		reason = "checksum mismatch"
	}
	if !c.hasFlag('s') || len(r.body) == 0 && !r.isResume() {
		if r.isResume() && !c.hasFlag('s') {
			return notSimulatedError("an interrupted resume stream without -s")
		}
		return newToolError("%s: %s", r.what, reason)
	}
	if r.to == nil {
		if err := r.createDestination(z); err != nil {
			return err
		}
		r.to.incomplete = true
	}
	if r.to.partial == nil {
		r.to.partial = &partialReceive{header: *r.header, after: r.to.latestSnapshot()}
	}
	r.to.partial.body = append(r.to.partial.body, r.body...)
	return newToolError("%s: checksum mismatch or incomplete stream.\nPartially received snapshot is saved.\nA resuming stream can be generated on the sending system by running:\n    zfs send -t %s",
		r.what, r.to.resumeToken())
}

// createDestination creates the metadata of the new file system.
func (r *receiveOp) createDestination(z *ZFS) error {
	parent := z.datasets[r.name[:strings.LastIndexByte(r.name, '/')]]
	d, err := z.addDataset(r.name, nil, r.set, nil, r.what)
	if err != nil {
		return err
	}
	if r.Raw != nil {
		d.encryption = &keyState{root: d, cipher: r.Raw.Cipher, format: r.Raw.Format, key: r.Raw.Key}
	} else if parent.encryption != nil {
		d.encryption = parent.encryption
	}
	r.to = d
	return d.createStoreDir()
}

// commitSnapshot creates the snapshot and makes the file system's contents equal to it.
func (r *receiveOp) commitSnapshot(z *ZFS, c *call) error {
	if p := z.partialReceiveOf(r.to); p != nil {
		r.body = append(p.body, r.body...)
		r.header = &p.header
	}
	nodes, err := decodeStreamBody(r.body)
	if err != nil {
		return err
	}
	if r.to == nil {
		if err := r.createDestination(z); err != nil {
			return err
		}
		r.to.incomplete = true
	}
	d := r.to
	mountLater := d.incomplete
	if c.hasFlag('F') {
		if err := r.destroyNewerSnapshots(z); err != nil {
			return err
		}
	}
	d.incomplete, d.partial = false, nil
	if r.WithProps {
		for _, pair := range r.Props {
			if !slices.Contains(c.opts['x'], pair[0]) {
				d.received[pair[0]] = pair[1]
			}
		}
	}
	s := &snapshot{dataset: d, name: r.snap, identity: identity{guid: r.To, createtxg: z.txg, creation: r.Creation}, holds: make(map[string]int64), props: make(map[string]string), received: make(map[string]string)}
	for _, pair := range r.SnapProps {
		s.received[pair[0]] = pair[1]
	}
	if err := unpackTree(nodes, s.contentsDir()); err != nil {
		return err
	}
	if s.state, err = scanFileMetadata(s.contentsDir(), skipNothing); err != nil {
		return err
	}
	d.snapshots = append(d.snapshots, s)
	if err := z.replaceContents(d, s.contentsDir()); err != nil {
		return err
	}
	r.applyProperties(z, c)
	if mountLater && !c.hasFlag('u') {
		return z.autoMount(d)
	}
	return nil
}

// applyProperties sets the -o properties after the data has arrived. A limit that the data exceeds
// is skipped with a warning, and the command still succeeds.
func (r *receiveOp) applyProperties(z *ZFS, c *call) {
	delete(z.scans, r.to)
	for _, s := range r.set {
		if properties[s.name].unit != size {
			r.to.props[s.name] = s.value
			continue
		}
		delete(r.to.props, s.name)
		if err := z.checkQuotaOrReservation(r.to, s); err != nil {
			fmt.Fprintf(&c.stderr, "cannot receive %s property on %s: %v\n", s.name, r.name, err)
			continue
		}
		r.to.props[s.name] = s.value
	}
}

// destroyNewerSnapshots removes the snapshots that a forced (-F) stream replaces.
func (r *receiveOp) destroyNewerSnapshots(z *ZFS) error {
	at := slices.IndexFunc(r.to.snapshots, func(s *snapshot) bool { return s.guid == r.From })
	for _, s := range slices.Clone(r.to.snapshots)[at+1:] {
		if len(s.holds) > 0 || len(z.clonesOf(s)) > 0 {
			return notSimulatedError("receive -F over what is cloned or held")
		}
		if err := z.removeSnapshot(s); err != nil {
			return err
		}
	}
	return nil
}

func (z *ZFS) partialReceiveOf(d *dataset) *partialReceive {
	if d == nil {
		return nil
	}
	return d.partial
}

// abortReceive discards the state of an interrupted receive (zfs receive -A).
func (z *ZFS) abortReceive(c *call) error {
	d, err := z.openDataset(c.args[0])
	if f, ok := errors.AsType[*failure](err); ok {
		return &failure{text: f.text + "\n" + receiveUsage, code: 2}
	}
	if err != nil {
		return err
	}
	switch {
	case d.partial == nil:
		return newToolError("'%s' does not have any resumable receive state to abort", d.name)
	case d.incomplete:
		return z.deleteDataset(d)
	}
	d.partial = nil
	return nil
}
