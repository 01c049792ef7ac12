package cinder

import (
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// A transfer is the offer of a volume, and has the volume's ID. Cinder's transfers do not expire,
// so the offer gets the longest lifetime that Cairn allows.
const (
	transferLifetime = 30 * 24 * time.Hour
	transferKey      = "openstack/transfer" // the annotation with the transferRecord
)

type transferRecord struct {
	// Until identifies the offer that the record describes.
	Until       string `json:"until"`
	NoSnapshots bool   `json:"no_snapshots"`
}

// transferNameKey is apart from transferKey because JSON escapes could exceed an annotation's size.
const transferNameKey = transferKey + "-name"

func transferRoutes() (routes []rest.Route) {
	for _, family := range []rest.Route{{Pattern: "/os-volume-transfer"}, {Pattern: "/volume-transfers", Since: 55}} {
		path, since := family.Pattern, family.Since
		routes = append(routes, []rest.Route{
			{Pattern: "POST " + path, Since: since, Handle: createTransfer},
			{Pattern: "GET " + path, Since: since, Handle: listTransfers("id", "volume_id", "name", "links")},
			{Pattern: "GET " + path + "/detail", Since: since, Handle: listTransfers()},
			{Pattern: "GET " + path + "/{transfer}", Since: since, Handle: showTransfer},
			{Pattern: "DELETE " + path + "/{transfer}", Since: since, Handle: deleteTransfer},
			{Pattern: "POST " + path + "/{transfer}/accept", Since: since, Handle: acceptTransfer},
		}...)
	}
	return routes
}

type transferSummaryView struct {
	ID       string        `json:"id"`
	VolumeID string        `json:"volume_id"`
	Name     rest.Nullable `json:"name" key:"display_name"`
	Links    []rest.Link   `json:"links"`
}

type transferView struct {
	transferSummaryView
	CreatedAt   rest.Time     `json:"created_at"`
	AuthKey     string        `json:"auth_key,omitempty"`
	NoSnapshots bool          `json:"no_snapshots" since:"55"`
	Source      string        `json:"source_project_id" since:"57"`
	Destination rest.Nullable `json:"destination_project_id" since:"57"`
	Accepted    bool          `json:"accepted" since:"57"`
}

func newTransferView(r *rest.Request, volume *pb.Share) transferView {
	id := volume.GetId()
	view := transferView{transferSummaryView: transferSummaryView{ID: id, VolumeID: id, Links: r.Links("os-volume-transfer", id)}, Source: volume.GetProject()}
	// An offer that was made through Cairn's API has no record, and no known creation time.
	var record transferRecord
	until, err := time.Parse(time.RFC3339Nano, volume.GetOfferedUntil())
	if err == nil && json.Unmarshal([]byte(volume.GetAnnotations()[transferKey]), &record) == nil && record.Until == volume.GetOfferedUntil() {
		view.Name, view.NoSnapshots, view.CreatedAt = rest.Nullable(volume.GetAnnotations()[transferNameKey]), record.NoSnapshots, rest.NewTime(until.Add(-transferLifetime))
	}
	return view
}

func createTransfer(r *rest.Request) (rest.Response, error) {
	var body struct {
		VolumeID    string    `json:"volume_id"`
		Name        string    `json:"name"`
		NoSnapshots rest.Bool `json:"no_snapshots"`
	}
	if err := r.DecodeKey("transfer", &body); err != nil {
		return rest.Response{}, err
	}
	if !resource.IsID(body.VolumeID) || utf8.RuneCountInString(body.Name) > maxLabelLength {
		return rest.Response{}, rest.BadRequest("transfer: want a UUID as volume_id, and a name of at most %d characters", maxLabelLength)
	}
	v, err := findVolumeState(r, body.VolumeID)
	if err = firstError(err, v.checkStatus("transferring it", "available")); err == nil && body.NoSnapshots {
		err = checkHasNoSnapshots(r, v.GetId())
	}
	if err != nil {
		return rest.Response{}, err
	}
	offer, err := r.Shares.OfferShare(r.Context(), &pb.OfferShareRequest{Share: v.GetId(), TtlSeconds: int64(transferLifetime / time.Second)})
	if err != nil {
		return acceptedUnless(err)
	}
	// Strings and booleans always encode.
	record, _ := json.Marshal(transferRecord{offer.GetExpiresAt(), bool(body.NoSnapshots)})
	annotations := map[string]string{transferKey: string(record), transferNameKey: strings.TrimSpace(body.Name)}
	volume, err := resource.UpdateShare(r, v.Share, &pb.UpdateShareRequest{SetAnnotations: annotations})
	if err != nil {
		_ = withdrawOffer(r, v.GetId()) // If this fails too, the client finds the transfer in the list.
		return rest.Response{}, err
	}
	view := newTransferView(r, volume)
	_, view.AuthKey, _ = strings.Cut(offer.GetKey(), ".") // The key begins with the volume's ID.
	return rest.Reply(http.StatusAccepted, "transfer", view)
}

func checkHasNoSnapshots(r *rest.Request, volume string) error {
	response, err := r.Snapshots.ListSnapshots(r.Context(), &pb.ListSnapshotsRequest{Share: volume, PageSize: 1})
	if err == nil && len(response.GetSnapshots()) > 0 {
		return rest.BadRequest("no_snapshots: snapshots always belong to the project of their volume; delete them, or transfer them too")
	}
	return err
}

func withdrawOffer(r *rest.Request, volume string) error {
	_, err := r.Shares.OfferShare(r.Context(), &pb.OfferShareRequest{Share: volume, Withdraw: true})
	return err
}

func findOfferedVolume(r *rest.Request) (*pb.Share, error) {
	volume, err := findVolume(r, r.Param("transfer"))
	if errors.Is(err, cairn.ErrNotFound) || err == nil && !isOffered(volume) {
		return nil, rest.NotFound("transfer %.60q: %w", r.Param("transfer"), cairn.ErrNotFound)
	}
	return volume, err
}

func showTransfer(r *rest.Request) (rest.Response, error) {
	volume, err := findOfferedVolume(r)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("transfer", newTransferView(r, volume))
}

func deleteTransfer(r *rest.Request) (rest.Response, error) {
	volume, err := findOfferedVolume(r)
	if err == nil {
		err = withdrawOffer(r, volume.GetId())
	}
	return acceptedUnless(err)
}

// listTransfers returns a handler that lists the given keys of each transfer, or all if there are
// none.
func listTransfers(summary ...string) rest.Handler {
	list := rest.List{
		Name: "transfers", Summary: summary, HasStrictLimit: true, Filters: []string{"name", "volume_id", "name~"},
		Sorts: []string{"id", "name", "display_name", "volume_id", "created_at"},
	}
	return func(r *rest.Request) (rest.Response, error) {
		project, err := r.ListProject()
		if err != nil {
			return rest.Response{}, err
		}
		volumes, err := resource.ListShares(r, &pb.ListSharesRequest{Project: project, Format: string(cairn.FormatBlock)})
		if err != nil {
			return rest.Response{}, err
		}
		var views []transferView
		for _, volume := range volumes {
			if isOffered(volume) {
				views = append(views, newTransferView(r, volume))
			}
		}
		return rest.Respond(r, list, views)
	}
}

func acceptTransfer(r *rest.Request) (rest.Response, error) {
	var body struct {
		AuthKey rest.Text `json:"auth_key"`
	}
	id := r.Param("transfer")
	if err := r.DecodeKey("accept", &body); err != nil {
		return rest.Response{}, err
	}
	if !resource.IsID(id) {
		return rest.Response{}, rest.NotFound("transfer %.60q: %w", id, cairn.ErrNotFound)
	}
	request := &pb.AcceptShareRequest{Key: id + "." + strings.TrimPrefix(string(body.AuthKey), id+"."), Project: r.Caller.Project, CloseAccess: true}
	response, err := r.Shares.AcceptShare(r.Context(), request)
	if cause, _ := cairn.CauseOf(err); cause == cairn.CauseTransferNameTaken {
		request.Name = resource.NewName(cairn.KindVolume, "")
		response, err = r.Shares.AcceptShare(r.Context(), request)
	}
	if err != nil {
		// Cairn reports an unknown transfer like a wrong key, so that other projects learn nothing.
		return acceptedUnless(rest.Remap(err, http.StatusForbidden, http.StatusBadRequest))
	}
	view := newTransferView(r, response.GetShare()).transferSummaryView
	view.Name = rest.Nullable(response.GetShare().GetAnnotations()[transferNameKey])
	return rest.Reply(http.StatusAccepted, "transfer", view)
}

func isOffered(volume *pb.Share) bool {
	if volume.GetOfferedUntil() == "" {
		return false
	}
	until, err := time.Parse(time.RFC3339Nano, volume.GetOfferedUntil())
	return err == nil && time.Now().Before(until)
}
