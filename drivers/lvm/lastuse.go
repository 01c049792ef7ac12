package lvm

import (
	"context"
	"strings"

	"github.com/cairn-storage/cairn/drivers/calls"
)

// lastUseTag is beside the pool's ownership tag. With it, the node recognizes an outdated copy of the disks.
const lastUseTag = tagPrefix + "used="

// ReadLastUse returns the value of the last WriteLastUse, or "" if there was none.
func (p *store) ReadLastUse(ctx context.Context) (string, error) {
	return calls.Do(ctx, &p.calls, lastUseTag, func() (latest string, _ error) {
		tags, err := (&op{store: p, ctx: ctx}).listLastUseTags()
		for _, tag := range tags {
			latest = max(latest, strings.TrimPrefix(tag, lastUseTag))
		}
		return latest, err
	})
}

// listLastUseTags returns several tags if a command of a killed server has overlapped another.
func (o *op) listLastUseTags() (found []string, _ error) {
	var tags string
	if o.isThick() {
		g, err := o.queryVG()
		if err != nil {
			return nil, err
		}
		tags = g.GroupTags
	} else {
		pool, err := o.queryThinPool()
		if err != nil {
			return nil, err
		}
		tags = pool.Tags
	}
	for tag := range strings.SplitSeq(tags, ",") {
		if strings.HasPrefix(tag, lastUseTag) {
			found = append(found, tag)
		}
	}
	return found, o.checkPoolOwnerTag(parseTags(tags)["pool"])
}

// WriteLastUse durably stores a time in the pool. Later times must sort after earlier ones. The command
// cannot be killed, so it does not wait for LVM's lock.
func (p *store) WriteLastUse(ctx context.Context, at string) error {
	_, err := calls.Do(ctx, &p.calls, lastUseTag, func() (struct{}, error) {
		o := &op{store: p, ctx: ctx}
		old, err := o.listLastUseTags()
		if err != nil {
			return struct{}{}, err
		}
		args := []string{"--addtag", lastUseTag + at}
		for _, tag := range old {
			if tag != lastUseTag+at {
				args = append(args, "--deltag", tag)
			}
		}
		if o.isNonblocking = true; o.isThick() {
			return struct{}{}, o.runLVMWithoutRepair("vgchange", append(args, o.group)...)
		}
		return struct{}{}, o.runLVMWithoutRepair("lvchange", append(args, o.lvPath(o.thin))...)
	})
	return err
}
