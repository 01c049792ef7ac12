package tgt

import (
	"context"

	"github.com/cairn-storage/cairn/drivers/iscsi"
)

var _ iscsi.Disconnector = (*Server)(nil)

// Disconnect implements iscsi.Disconnector.
func (s *Server) Disconnect(ctx context.Context, targets []iscsi.TargetConfig) error {
	for _, cfg := range targets {
		if err := s.forgetAndStopTarget(ctx, cfg.Name, func(d *daemon) error { return d.disconnectHosts(ctx, cfg) }); err != nil && !hasErrorCode(err, noTarget) {
			return err
		}
	}
	return nil
}

// disconnectHosts uses only the target's ID, because a concurrent call may be changing the rest.
func (d *daemon) disconnectHosts(ctx context.Context, cfg iscsi.TargetConfig) error {
	t := d.findTarget(cfg.Name)
	if t == nil {
		return nil
	}
	for _, host := range cfg.Hosts {
		if err := d.updateInitiatorBinding(ctx, t, host, opUnbind); err != nil {
			return err
		}
	}
	noPendingLogins, err := d.waitForNoPendingLogins(ctx)
	if err != nil {
		return err
	}
	if !noPendingLogins { // tgtd cannot close a login, which may yet become a session.
		return iscsi.ResetConnections(d.listen)
	}
	_, err = d.closeConnections(ctx, t, make(map[session]bool))
	return err
}
