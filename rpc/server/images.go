package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxFailureLength limits how many characters of a client's error message are stored in the Raft
// log.
const maxFailureLength = 500

// newImportExportLease generates the task ID, attachment ID and secret for a volume import or
// export.
func (s *Server) newImportExportLease() fsm.Lease {
	lease := fsm.Lease{Task: cairn.TaskID(newID()), Rule: cairn.RuleID(newID()), Duration: int64(cairn.TransferLease)}
	_, lease.Secret = s.attachmentSecret(lease.Rule)
	return lease
}

// leaseInitiator returns the name that a client has requested, or one of the volume's protocol.
func leaseInitiator(lease fsm.Lease, requested string, protocol cairn.Protocol) string {
	prefix := "iqn"
	if protocol.Traits().Multipath {
		prefix = "nqn"
	}
	return cmp.Or(requested, prefix+".2026-12.io.github.cairn-storage:"+string(lease.Task))
}

func checkLeasesSupported(v *fsm.View) error {
	if v.CommandVersion() < fsm.Version(&fsm.RenewLease{}) {
		return fmt.Errorf("import and export of volumes: every node must be upgraded first; finish the upgrade, or use the previous client: %w", cairn.ErrUpgrade)
	}
	return nil
}

// joinInstances validates the instances that a task notifies, and returns its field Notify.
func joinInstances(ids []string) (string, error) {
	const maxInstances = 128
	if len(ids) > maxInstances || slices.ContainsFunc(ids, func(id string) bool { return !isID(id) }) {
		return "", fmt.Errorf("notify: want up to %d IDs of instances: %w", maxInstances, cairn.ErrInvalid)
	}
	return strings.Join(ids, " "), nil
}

// ImportVolume creates a volume and a leased attachment through which the client writes an image.
func (s *volumeService) ImportVolume(ctx context.Context, req *pb.ImportVolumeRequest) (*pb.ImportVolumeResponse, error) {
	c, err := parseCreateShareRequest(callerOf(ctx), req.GetProject(), &pb.CreateShareRequest{
		Name: req.GetName(), Size: req.GetSize(), Type: req.GetType(), Protocol: req.GetProtocol(), Zone: req.GetZone(),
		Description: req.GetDescription(), Metadata: req.GetMetadata(), Format: string(cairn.FormatBlock),
	})
	if err != nil {
		return nil, err
	}
	c.IsFilled = true
	lease := s.newImportExportLease()
	command := func(creation fsm.Command) fsm.Command {
		create, _ := unwrapCreateCommand(creation)
		lease.Initiator = leaseInitiator(lease, req.GetInitiator(), create.Share.Protocol)
		return &fsm.StartImport{Create: fsm.CreateFencedShare{Create: *create}, Lease: lease}
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			if err := checkLeasesSupported(v); err != nil {
				return nil, err
			}
			creation, err := s.planCreateShare(ctx, v, c)
			if err != nil {
				return nil, err
			}
			if err := requestSectorSize(v, creation, req.GetSectorSize()); err != nil {
				return nil, err
			}
			return command(creation), nil
		},
		replay: func(string) fsm.Command { return command(c.ReplayCommand()) },
	})
	if err != nil {
		return nil, err
	}
	out.cmd = &out.cmd.(*fsm.StartImport).Create
	volume, err := s.createdSharePB(out)
	if err != nil {
		return nil, err
	}
	return &pb.ImportVolumeResponse{Volume: volume, Task: out.taskPB(), Notes: missingReplicaNotes(out, volume)}, nil
}

// ReimageVolume creates a leased attachment through which the client overwrites a volume.
func (s *volumeService) ReimageVolume(ctx context.Context, req *pb.ReimageVolumeRequest) (*pb.ReimageVolumeResponse, error) {
	if err := checkPairsUpdate("annotation", req.GetSetAnnotations(), req.GetRemoveAnnotations()); err != nil {
		return nil, err
	}
	notify, err := joinInstances(req.GetNotify())
	if err != nil {
		return nil, err
	}
	lease := s.newImportExportLease()
	command := func(id string) fsm.Command {
		return &fsm.StartReimage{Lease: lease, Notify: notify, AllowReserved: req.GetAllowReserved(), Update: fsm.UpdateShare{
			ID: cairn.ShareID(id), Bootable: req.Bootable,
			SetAnnotations: nilIfEmpty(req.GetSetAnnotations()), RemoveAnnotations: append([]string(nil), req.GetRemoveAnnotations()...),
		}}
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			volume, err := callerOf(ctx).findVolume(v, req.GetVolume(), req.GetProject())
			if err != nil {
				return nil, err
			}
			lease.Initiator = leaseInitiator(lease, req.GetInitiator(), volume.Protocol)
			return command(string(volume.ID)), checkLeasesSupported(v)
		},
		replay: command,
	})
	if err != nil {
		return nil, err
	}
	volume, err := lookUpSharePB(out.view, out.id)
	return &pb.ReimageVolumeResponse{Volume: volume, Task: out.taskPB()}, err
}

// ExportVolume creates a leased attachment through which the client reads a volume.
func (s *volumeService) ExportVolume(ctx context.Context, req *pb.ExportVolumeRequest) (*pb.ExportVolumeResponse, error) {
	lease := s.newImportExportLease()
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			volume, err := callerOf(ctx).findVolume(v, req.GetVolume(), req.GetProject())
			if err != nil {
				return nil, err
			}
			if volume.Protocol.Traits().Multipath && volume.Size%cairn.DefaultSectorSize != 0 { // The image would lack the end.
				return nil, fmt.Errorf("%s: ends inside a sector, which %s does not serve; extend it to a multiple of %d bytes first: %w",
					volume.Ref(), volume.Protocol.Traits().Title, cairn.DefaultSectorSize, cairn.ErrPrecondition)
			}
			lease.Initiator = leaseInitiator(lease, req.GetInitiator(), volume.Protocol)
			return &fsm.StartExport{Share: volume.ID, Lease: lease}, checkLeasesSupported(v)
		},
		replay: func(id string) fsm.Command { return &fsm.StartExport{Share: cairn.ShareID(id), Lease: lease} },
	})
	if err != nil {
		return nil, err
	}
	return &pb.ExportVolumeResponse{Task: out.taskPB()}, nil
}

// RenewLease extends the lease that keeps a volume import or export alive. The client also calls it
// to end the import or export task.
func (s *volumeService) RenewLease(ctx context.Context, req *pb.RenewLeaseRequest) (*pb.RenewLeaseResponse, error) {
	failure := fmt.Sprintf("%.*s", maxFailureLength, strings.Join(strings.FieldsFunc(req.GetFailure(), unicode.IsControl), " "))
	command := func(id string) fsm.Command {
		return &fsm.RenewLease{Task: cairn.TaskID(id), Duration: int64(cairn.TransferLease), Complete: req.GetComplete(), Failure: failure}
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			task, err := callerOf(ctx).findTask(v, req.GetId())
			if err != nil {
				return nil, err
			}
			return command(string(task.ID)), nil
		},
		replay: command,
	})
	if err != nil {
		return nil, err
	}
	task, err := callerOf(ctx).findTask(out.view, out.id)
	if err != nil {
		return nil, err
	}
	return &pb.RenewLeaseResponse{Task: taskPB(out.view.DescribeTask(task))}, nil
}
