package tgt

import (
	"context"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

const (
	// startPortal is where tgtd listens when it starts. No host can reach it. Without any
	// portal, tgtd would listen on all addresses.
	startPortal = "127.0.0.1:0"
	// placeholderTarget has no disk and admits no host. A tgtd without targets closes each new
	// connection before its login, and open-iscsi before 2.1.9 may then never log in again.
	placeholderTarget = iscsi.Prefix + "placeholder"
)

// openPortals waits until a new tgtd responds, and makes it listen on the configured addresses.
func (d *daemon) openPortals(ctx context.Context) error {
	var initial string
	err := pollUntil(ctx, "has not started", func() (bool, error) {
		var err error
		initial, err = d.control.call(ctx, request{Mode: modePortal, Op: opShow}, "")
		// Keep polling after an error, because tgtd creates its control socket only when it is
		// ready.
		return err == nil, nil
	})
	if err != nil {
		return err
	}
	for line := range strings.Lines(initial) {
		portal, ok := strings.CutPrefix(strings.TrimSpace(line), "Portal: ")
		if !ok {
			return fmt.Errorf("tgtd: portal %q: not understood: %w", line, cairn.ErrCorrupt)
		}
		portal, _, _ = strings.Cut(portal, ",")
		if _, err := d.control.call(ctx, request{Mode: modePortal, Op: opDelete}, "portal="+portal); err != nil {
			return fmt.Errorf("portal %s: %w", portal, err)
		}
	}
	placeholder := d.allocateTarget(iscsi.TargetConfig{Target: iscsi.Target{Name: placeholderTarget}})
	if _, err := d.control.call(ctx, request{Mode: modeTarget, Op: opNew, Target: placeholder.id}, "targetname="+placeholderTarget); err != nil {
		return fmt.Errorf("target %s: %w", placeholderTarget, err)
	}
	for _, at := range d.listen {
		_, err := d.control.call(ctx, request{Mode: modePortal, Op: opNew}, "portal="+at.String())
		if hasErrorCode(err, invalidRequest) {
			return fmt.Errorf("tgtd cannot listen on %s: another server, such as the tgt of the distribution, uses it, or this machine does not have the address: %w", at, cairn.ErrInUse)
		}
		if err != nil {
			return fmt.Errorf("portal %s: %w", at, err)
		}
	}
	return nil
}
