package cinder

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// volumeState is a volume with its attachments, which together determine its status.
type volumeState struct {
	*pb.Share
	attachments []attachment
	// transfer is "downloading" or "uploading" while an import or export has its attachment.
	transfer string
}

// findVolume returns a volume by its ID. The volume may be unplaced.
func findVolume(r *rest.Request, id string) (*pb.Share, error) {
	return resource.GetShareOrUnplaced(r, cairn.FormatBlock, &pb.GetShareRequest{Share: id})
}

func loadVolumeState(r *rest.Request, volume *pb.Share) (volumeState, error) {
	if resource.IsUnplaced(volume) {
		return volumeState{Share: volume}, nil
	}
	docs, err := attachmentDocuments.ListOwned(r, volume.GetId())
	return newVolumeState(volume, docs), err
}

func findVolumeState(r *rest.Request, id string) (volumeState, error) {
	volume, err := findVolume(r, id)
	if err != nil {
		return volumeState{}, err
	}
	return loadVolumeState(r, volume)
}

func listVolumeStates(r *rest.Request, project string) ([]volumeState, error) {
	volumes, err := resource.ListSharesAndUnplaced(r, &pb.ListSharesRequest{Project: project, Format: string(cairn.FormatBlock)})
	if err != nil {
		return nil, err
	}
	docs, err := attachmentDocuments.List(r, project)
	owned := map[string][]attachmentDocument{}
	for _, d := range docs {
		owned[d.GetOwner()] = append(owned[d.GetOwner()], d)
	}
	states := make([]volumeState, len(volumes))
	for i, volume := range volumes {
		if states[i].Share = volume; !resource.IsUnplaced(volume) {
			states[i] = newVolumeState(volume, owned[volume.GetId()])
		}
	}
	return states, err
}

// onVolume returns a handler that passes the volume of the URL to handle.
func onVolume(handle func(*rest.Request, volumeState) (rest.Response, error)) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		v, err := findVolumeState(r, r.Param("volume"))
		if err != nil {
			return rest.Response{}, r.ExplainHidden(err, func(r *rest.Request) error {
				_, err := findVolume(r, r.Param("volume"))
				return err
			})
		}
		return handle(r, v)
	}
}

// volumeStatus returns the status that clients see.
func volumeStatus(r *rest.Request, volume *pb.Share) (string, error) {
	v, err := loadVolumeState(r, volume)
	return v.status(), err
}

func (v volumeState) status() string { return v.display().Value(v.GetAnnotations()) }

// display returns the volume's status. A reset ends with the next task, move or attachment change.
func (v volumeState) display() resource.Display {
	basis := v.GetTask().GetId() + v.GetMove().GetId() + v.GetMove().GetState()
	for _, a := range v.attachments {
		basis += "/" + resource.DerivedID(a.id, a.Status)[:8]
	}
	if len(v.attachments) > 1 {
		basis = resource.DerivedID(basis) // Annotations have a size limit.
	}
	return resource.Display{Field: "status", Real: v.realStatus(), Basis: basis}
}

func (v volumeState) realStatus() string {
	switch status := resource.ManilaStatus(v.Share); status {
	case "creating_from_snapshot", "manage_starting":
		return "creating"
	case string(cairn.StatusRestoring):
		return "restoring-backup"
	case string(cairn.StatusImporting):
		return "downloading"
	case "extending_error":
		return "error_extending"
	case "unmanage_starting":
		return "unmanaging"
	case "unmanage_error":
		return "error_deleting"
	case "manage_error", "reverting_error":
		return "error"
	case "available", "replication_change":
	default:
		return status
	}
	switch {
	// A node that is down cannot remove the attachment of a failed import.
	case v.transfer == "downloading" && v.GetFault() != nil && v.GetTask().GetState() == string(cairn.TaskFailed):
		return "error"
	case v.transfer != "":
		return v.transfer
	case v.hasAttachment(attachmentAttached):
		return "in-use"
	case v.hasAttachment(attachmentDetaching):
		return "detaching"
	case slices.ContainsFunc(v.attachments, func(a attachment) bool { return a.Legacy || a.Status != attachmentReserved }):
		return "attaching"
	case v.GetIncomplete() == string(cairn.TaskImport):
		return "error"
	case len(v.attachments) > 0 || slices.ContainsFunc(v.GetReservations(), func(r *pb.Reservation) bool { return r.GetKind() != resource.AttachmentKind }):
		return "reserved"
	case v.GetIncomplete() != "":
		return "error_restoring"
	case isOffered(v.Share):
		return "awaiting-transfer"
	}
	return "available"
}

// transferStatus returns the status for the host name that Cairn gives an import or export, and ""
// for other hosts.
func transferStatus(host string) string {
	switch kind, task, _ := strings.Cut(host, "-"); {
	case !resource.IsID(task):
	case kind == string(cairn.TaskImport):
		return "downloading"
	case kind == string(cairn.TaskExport):
		return "uploading"
	}
	return ""
}

func (v volumeState) hasAttachment(status string) bool {
	return slices.ContainsFunc(v.attachments, func(a attachment) bool { return a.Status == status })
}

// migrationDisplay returns the state of the volume's newest move.
func (v volumeState) migrationDisplay() resource.Display {
	d := resource.Display{Field: "migration_status", Basis: v.GetMove().GetId()}
	switch state := cairn.TaskState(v.GetMove().GetState()); {
	case state == "" || v.GetMove().GetReason() != "": // A move with a reason only retries the creation.
	case state == cairn.TaskRunning:
		d.Real = "migrating"
	case state == cairn.TaskSucceeded:
		d.Real = "success"
	default:
		d.Real = "error"
	}
	return d
}

// checkStatus rejects an operation unless the volume displays one of the statuses.
func (v volumeState) checkStatus(operation string, allowed ...string) error {
	if status := v.status(); !slices.Contains(allowed, status) {
		return rest.BadRequest("volume %s: has the status %.40q; %s needs %s", v.GetId(), status, operation, strings.Join(allowed, " or "))
	}
	return nil
}

func (v volumeState) checkNotInMaintenance() error {
	if v.status() == "maintenance" {
		return rest.BadRequest("volume %s: is in maintenance; try again later", v.GetId())
	}
	return nil
}

// volumeTypes are the types that the caller can see.
type volumeTypes []*pb.ShareType

// of returns the type of a volume. The result has no specs if the caller has lost access to it.
func (types volumeTypes) of(volume *pb.Share) *pb.ShareType {
	for _, t := range types {
		if t.GetName() == volume.GetType() {
			return t
		}
	}
	return &pb.ShareType{Id: volume.GetTypeId(), Name: volume.GetType(), Format: string(cairn.FormatBlock)}
}

func typeOfVolume(r *rest.Request, volume *pb.Share) (*pb.ShareType, error) {
	types, err := resource.ListTypes(r, cairn.FormatBlock)
	return volumeTypes(types).of(volume), err
}

func isMultiattach(t *pb.ShareType) bool {
	return (&cairn.ShareType{Specs: t.GetSpecs()}).MultiAttach()
}
