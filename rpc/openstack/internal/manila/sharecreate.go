package manila

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// shareLabels are the fields that the requests to create and to manage a share have in common.
type shareLabels struct {
	Name               string    `json:"name"`
	DisplayName        string    `json:"display_name"`
	Description        string    `json:"description"`
	DisplayDescription string    `json:"display_description"`
	Public             rest.Bool `json:"is_public"`
	Type               string    `json:"share_type"`
}

func (l shareLabels) request(r *rest.Request) *pb.CreateShareRequest {
	name := cmp.Or(l.Name, l.DisplayName)
	return &pb.CreateShareRequest{
		Project: r.Caller.Project, Name: resource.NewName(cairn.KindShare, name), DisplayName: &name,
		Description: cmp.Or(l.Description, l.DisplayDescription), Public: bool(l.Public),
	}
}

type shareCreation struct {
	shareLabels
	Size       rest.Int             `json:"size"`
	Protocol   string               `json:"share_proto"`
	VolumeType string               `json:"volume_type"`
	Zone       string               `json:"availability_zone"`
	Snapshot   string               `json:"snapshot_id"`
	Network    string               `json:"share_network_id"`
	Group      string               `json:"share_group_id"`
	Metadata   map[string]rest.Text `json:"metadata"`
	Hints      struct {
		SameHost      string `json:"same_host"`
		DifferentHost string `json:"different_host"`
		OnlyHost      string `json:"only_host"`
	} `json:"scheduler_hints"`
}

func createShare(r *rest.Request) (rest.Response, error) {
	var c shareCreation
	if err := decodeEntity(r, "share", &c); err != nil {
		return rest.Response{}, err
	}
	request := c.request(r)
	if err := c.setContent(r, request); err != nil {
		return rest.Response{}, err
	}
	t, err := c.findType(r, request)
	if err != nil {
		return rest.Response{}, err
	}
	if err := c.setPlacement(r, t, request); err != nil {
		return rest.Response{}, err
	}
	s, err := c.create(r, t, request)
	if err != nil {
		return rest.Response{}, err
	}
	updateAffinityPeers(r, s, true)
	isReplaced := s.GetType() == cairn.LocalShareType && resource.IsBuiltInType(t) // Not every node is upgraded.
	if isReplaced || !resource.IsID(t.GetId()) {
		if t, err = typeOfShare(r, s); err != nil {
			return rest.Response{}, err
		}
	}
	return rest.OK("share", newShareView(r, s, t))
}

// create creates the share in its network, if it has one.
func (c *shareCreation) create(r *rest.Request, t *pb.ShareType, request *pb.CreateShareRequest) (*pb.Share, error) {
	request.Network = c.Network
	if c.Network == "" {
		return resource.CreateShare(r, t, request)
	}
	n, err := findShareNetwork(r, c.Network)
	// Manila lets an administrator use any project's network. In Cairn, a network has only the
	// shares of its project.
	request.Project = n.GetProject()
	switch err = cmp.Or(err, checkNetworkNotReset(n), checkNetworkServes(n, rest.Nullable(c.Zone))); {
	case err == nil:
		return resource.CreateShare(r, t, request)
	case errors.Is(err, errSeveralSubnets): // In Manila, this request is valid, and no back end fits.
		return resource.RecordUnplaced(r, t, request, err)
	}
	return nil, err
}

func (c *shareCreation) setContent(r *rest.Request, request *pb.CreateShareRequest) (err error) {
	if request.Protocol, err = parseShareProtocol(c.Protocol); err != nil {
		return err
	}
	if c.Size != 0 || c.Snapshot == "" {
		if request.Size, err = resource.Bytes(c.Size); err != nil {
			return err
		}
	}
	request.Metadata = resource.TextMap(c.Metadata)
	if err := checkAffinityKeys(r, request.GetMetadata(), nil); err != nil {
		return err
	}
	return checkShareMetadata(request.GetMetadata())
}

// findType returns the type of the new share, and sets the source snapshot that it may depend on,
// and the network of that source.
func (c *shareCreation) findType(r *rest.Request, request *pb.CreateShareRequest) (*pb.ShareType, error) {
	if c.Type != "" && c.VolumeType != "" {
		return nil, rest.BadRequest("share_type: cannot be combined with volume_type")
	}
	name := cmp.Or(c.Type, c.VolumeType)
	if c.Snapshot == "" {
		return findTypeLocally(r, name)
	}
	snapshot, err := resource.GetSnapshot(r, cairn.FormatFiles, c.Snapshot)
	if err != nil {
		return nil, err
	}
	if status := snapshotStatus(snapshot); status != "available" {
		return nil, rest.BadRequest("snapshot %s: has the status %.40q, but must be available", snapshot.GetId(), status)
	}
	parent, err := findShare(r, snapshot.GetShare())
	if err != nil {
		return nil, err
	}
	t, err := resource.FindType(r, cairn.FormatFiles, cmp.Or(name, parent.GetTypeId()))
	if err == nil && t.GetId() != parent.GetTypeId() {
		return nil, rest.BadRequest("share_type %.60q: must be the type of the snapshot's share", name)
	}
	if c.Network != "" && c.Network != parent.GetNetworkId() {
		return nil, rest.BadRequest("share_network_id %.60q: must be the network of the snapshot's share", c.Network)
	}
	c.Network = parent.GetNetworkId()
	request.SourceSnapshot, request.Size = snapshot.GetId(), cmp.Or(request.GetSize(), snapshot.GetSize())
	return t, err
}

// findTypeLocally is like resource.FindTypeForCreation, but first tries this node's state, which
// saves a round trip to a majority. The creation checks again that the type exists and that the
// project may use it.
func findTypeLocally(r *rest.Request, name string) (*pb.ShareType, error) {
	read := &pb.Read{Stale: true}
	if name == "" {
		response, err := r.Types.ListTypes(r.Context(), &pb.ListTypesRequest{Read: read})
		types := slices.DeleteFunc(response.GetTypes(), func(t *pb.ShareType) bool { return t.GetFormat() != string(cairn.FormatFiles) })
		if t := resource.SelectDefaultType(r, types); err == nil && t != nil {
			return t, nil
		}
	} else if response, err := r.Types.GetType(r.Context(), &pb.GetTypeRequest{Name: name, Format: string(cairn.FormatFiles), Read: read}); err == nil {
		return response.GetType(), nil
	}
	return resource.FindTypeForCreation(r, cairn.FormatFiles, name)
}

func (c *shareCreation) setPlacement(r *rest.Request, t *pb.ShareType, request *pb.CreateShareRequest) (err error) {
	if err := resource.CheckTypeSize(t, request.GetSize()); err != nil {
		return err
	}
	if request.Zone, err = resource.FindZone(r, c.Zone); err != nil {
		return err
	}
	switch ignoresZones := r.Version < 48; {
	case c.Zone == "" && c.Group == "":
		request.Zone, err = resource.ZoneForType(r, t, ignoresZones)
	case !ignoresZones:
		err = checkShareZone(t, c.Zone)
	}
	if err != nil {
		return err
	}
	if r.Version >= 31 && c.Group != "" {
		if c.Network, err = checkGroupAcceptsShare(r, c.Group, c.Zone, c.Network); err != nil {
			return err
		}
		request.Group = c.Group
	}
	if err := c.checkNetwork(r, t); err != nil {
		return err
	}
	if r.Version < 65 {
		return nil
	}
	// Manila ignores this hint from other callers.
	if r.Version >= 67 && r.Caller.Admin && c.Hints.OnlyHost != "" {
		node, pool, ok := resource.ParseHost(c.Hints.OnlyHost)
		if !ok {
			return rest.BadRequest("only_host %.100q: want node@pool#pool", c.Hints.OnlyHost)
		}
		request.Pool = node + "/" + pool
	}
	if request.Near, err = parseAffinityHint(request, sameHostKey, c.Hints.SameHost); err != nil {
		return err
	}
	request.ApartFrom, err = parseAffinityHint(request, differentHostKey, c.Hints.DifferentHost)
	return err
}

// checkNetwork returns an error unless the network matches the type. A clone is like its source.
func (c *shareCreation) checkNetwork(r *rest.Request, t *pb.ShareType) error {
	mismatch := checkTypeMatches(t, "share_network_id", c.Network)
	switch {
	case mismatch == nil || c.Snapshot != "":
		return nil
	case c.Network == "":
		return mismatch
	}
	_, err := findShareNetwork(r, c.Network) // Manila reports an unknown network first.
	return cmp.Or(err, mismatch)
}

func needsShareServer(t *pb.ShareType) bool {
	needs, _ := resource.ParseBoolSpec(resource.ExtraSpecs(t)[resource.ShareServersSpec])
	return needs
}

// checkTypeMatches returns an error unless a field that names a share network or server is set
// exactly if the type needs share servers.
func checkTypeMatches(t *pb.ShareType, field, value string) error {
	switch needs := needsShareServer(t); {
	case needs && value == "":
		return rest.BadRequest("%s: is missing; type %q has %s=True", field, resource.TypeName(t), resource.ShareServersSpec)
	case !needs && value != "":
		return rest.BadRequest("%s: must be empty; type %q has %s=False", field, resource.TypeName(t), resource.ShareServersSpec)
	}
	return nil
}

func checkShareZone(t *pb.ShareType, zone string) error {
	if !resource.TypeAllowsZone(t, zone) {
		return rest.BadRequest("availability zone %.60q: the share type does not allow it", zone)
	}
	return nil
}

// parseAffinityHint returns the shares that a hint names, and records them in the metadata.
func parseAffinityHint(request *pb.CreateShareRequest, key, hint string) ([]string, error) {
	if hint == "" {
		return nil, nil
	}
	ids := strings.Split(hint, ",")
	for _, id := range ids {
		if !resource.IsID(id) {
			return nil, rest.BadRequest("scheduler hint %.60q: want the ID of a share", id)
		}
	}
	request.Metadata[key] = hint
	return ids, nil
}
