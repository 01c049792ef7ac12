package zfs

import (
	"context"

	"github.com/cairn-storage/cairn/drivers/calls"
)

// lastUseProperty is on the pool's dataset. With it, the node recognizes an outdated copy of the zpool.
const lastUseProperty = "cairn:used"

// ReadLastUse returns the value of the last WriteLastUse, or "" if there was none.
func (p *Pool) ReadLastUse(ctx context.Context) (string, error) {
	return calls.Do(ctx, &p.calls, lastUseProperty, func() (string, error) { return (&op{Pool: p, ctx: ctx}).readLastUse() })
}

func (o *op) readLastUse() (string, error) {
	if err := o.checkHealth(); err != nil {
		return "", err
	}
	own, err := o.readOwnProperties(o.dataset)
	if err != nil {
		return "", wrapMissingAsUnavailable(err)
	}
	return own[lastUseProperty], o.checkPoolDataset(own)
}

// WriteLastUse durably stores a time in the pool. "zfs set" returns once ZFS has committed it.
func (p *Pool) WriteLastUse(ctx context.Context, at string) error {
	_, err := calls.Do(ctx, &p.calls, lastUseProperty, func() (struct{}, error) {
		o := &op{Pool: p, ctx: ctx}
		if _, err := o.readLastUse(); err != nil {
			return struct{}{}, err
		}
		if err := o.runZFS("set", lastUseProperty+"="+at, o.dataset); err != nil {
			return struct{}{}, err
		}
		return struct{}{}, o.checkHealth()
	})
	return err
}
