package sim

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// findHoldTargets returns the snapshots that a hold or release command names, and warns about
// missing ones.
func (z *ZFS) findHoldTargets(c *call, verb string) ([]*snapshot, error) {
	var found []*snapshot
	for _, full := range c.args[1:] {
		at, name, ok := strings.Cut(full, "@")
		if !ok {
			c.warn("'%s' is not a snapshot", full)
			continue
		}
		d, err := z.openDataset(at)
		if f, ok := errors.AsType[*failure](err); ok {
			c.warn("%s", f.text)
			continue
		}
		if err != nil {
			return nil, err
		}
		s := d.findSnapshot(name)
		if s == nil {
			c.warn("cannot %s snapshot '%s': %s", map[string]string{"hold": "hold", "release": "release hold from"}[verb], full, msgNoDataset)
			continue
		}
		found = append(found, s)
	}
	return found, nil
}

func (z *ZFS) runHold(c *call) error {
	tag := c.args[0]
	if strings.HasPrefix(tag, ".") || len(tag) > 200 {
		return notSimulatedError("the tag %q", tag)
	}
	found, err := z.findHoldTargets(c, "hold")
	if err != nil {
		return err
	}
	for _, s := range found {
		if err := z.checkInjectedFaults("cannot hold", s.fullName()); err != nil {
			c.warn("%s", err)
			continue
		}
		if _, ok := s.holds[tag]; ok {
			c.warn("cannot hold snapshot '%s': tag already exists on this dataset", s.fullName())
			continue
		}
		s.holds[tag] = unixNow()
	}
	return nil
}

func (z *ZFS) runRelease(c *call) error {
	tag := c.args[0]
	found, err := z.findHoldTargets(c, "release")
	if err != nil {
		return err
	}
	for _, s := range found {
		if err := z.checkInjectedFaults("cannot release", s.fullName()); err != nil {
			c.warn("%s", err)
			continue
		}
		if _, ok := s.holds[tag]; !ok {
			c.warn("cannot release hold from snapshot '%s': no such tag on this dataset", s.fullName())
			continue
		}
		delete(s.holds, tag)
		if err := z.removeDeferredSnapshot(s); err != nil {
			return err
		}
	}
	return nil
}

func (z *ZFS) runHolds(c *call) error {
	if !c.hasFlag('H') {
		return notSimulatedError("%s", c.cmd)
	}
	for _, full := range c.args {
		s, err := z.openSnapshot(full)
		if f, ok := errors.AsType[*failure](err); ok && len(c.args) == 1 {
			return newToolError("%s\nno datasets available", f.text)
		}
		if err != nil {
			return notSimulatedError("zfs holds of several, with %w", err)
		}
		for _, tag := range slices.Sorted(maps.Keys(s.holds)) {
			at := time.Unix(s.holds[tag], 0).UTC().Format("Mon Jan _2 15:04 2006")
			fmt.Fprintf(&c.stdout, "%s\t%s\t%s\n", full, tag, at)
		}
	}
	return nil
}

func (z *ZFS) runBookmark(c *call) error {
	from, to := c.args[0], c.args[1]
	e, err := z.openEntity(from, snapshotKind|bookmarkKind)
	if f, ok := errors.AsType[*failure](err); ok {
		return &failure{text: f.text + "\n" + bookmarkUsage, code: 2}
	}
	if err != nil {
		return err
	}
	d := e.fileSystem()
	if strings.HasPrefix(to, "#") {
		to = d.name + to
	}
	what := "cannot create bookmark '" + to + "'"
	at, name, ok := strings.Cut(to, "#")
	switch {
	case !ok || checkName(to, bookmarkKind) != nil:
		return notSimulatedError("the bookmark name %q", to)
	case at != d.name:
		return newToolError("%s: source is not an ancestor of the new bookmark's dataset", what)
	case d.findBookmark(name) != nil:
		return newToolError("%s: bookmark exists", what)
	}
	if err := z.checkInjectedFaults(what, to); err != nil {
		return err
	}
	b := &bookmark{dataset: d, name: name, identity: e.identity(), referenced: z.spaceProperty(e, "referenced")}
	d.bookmarks = append(d.bookmarks, b)
	return nil
}
