package connector

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
	"github.com/cairn-storage/cairn/internal/nvme/nbdbridge"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func withNVMeTarget(ctx context.Context, a *pb.Attachment, _ *x509.CertPool, use func(Target) error) error {
	return withNVMeBridge(ctx, a, func(bridge *nbdbridge.Bridge) error {
		return use(Target{Options: fmt.Sprintf("driver=nbd,host=127.0.0.1,port=%d,export=%s", bridge.Port(), bridge.Export), Secret: bridge.Export})
	})
}

func withNVMeWriter(ctx context.Context, a *pb.Attachment, _ *x509.CertPool, use func(WriteFunc) error) error {
	return withNVMeBridge(ctx, a, func(bridge *nbdbridge.Bridge) error {
		return use(func(data []byte, offset int64) error { return bridge.Write(ctx, data, offset) })
	})
}

func withNVMeBridge(ctx context.Context, a *pb.Attachment, use func(*nbdbridge.Bridge) error) error {
	to := a.GetConnection().GetData()
	hostKey, hostErr := cairn.ParseDHCHAPKey(to.GetDhchapSecret())
	controllerKey, controllerErr := cairn.ParseDHCHAPKey(to.GetDhchapCtrlSecret())
	if err := cmp.Or(hostErr, controllerErr); err != nil {
		return fmt.Errorf("attachment %s: %w", a.GetId(), err)
	}
	if len(to.GetTargetPortals()) == 0 {
		return fmt.Errorf("attachment %s: has no portal: %w", a.GetId(), cairn.ErrPrecondition)
	}
	config := initiator.Config{Host: to.GetHostNqn(), Subsystem: to.GetTargetNqn(), Keys: cairn.DHCHAP{HostKey: hostKey, ControllerKey: controllerKey}}
	bridge, err := nbdbridge.Open(ctx, config, to.GetTargetPortals())
	if err != nil {
		return err
	}
	err = use(bridge)
	if failure := bridge.Close(); failure != nil {
		return cmp.Or(ctx.Err(), failure) // qemu-img knows only that a request has failed.
	}
	return err
}
