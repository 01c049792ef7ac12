package manila

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ruleRoutes serves the access rules of shares and of mounted snapshots.
func ruleRoutes() []rest.Route {
	return slices.Concat([]rest.Route{
		{Pattern: shareAction, Action: "os-access_list", Before: 7, Handle: listRulesByAction},
		{Pattern: shareAction, Action: "access_list", Since: 7, Before: 45, Handle: listRulesByAction},
		{Pattern: "GET /share-access-rules", Since: 45, Handle: listRulesByQuery},
		{Pattern: "GET /share-access-rules/{rule}", Since: 45, Handle: showRule},
		{Pattern: "PUT /share-access-rules/{rule}/metadata", Since: 45, Handle: updateRuleMetadata},
		{Pattern: "DELETE /share-access-rules/{rule}/metadata/{key}", Since: 45, Handle: deleteRuleMetadata},
		{Pattern: snapshotAction, Action: "allow_access", Since: 32, Handle: withSnapshot(allowSnapshotAccess)},
		{Pattern: snapshotAction, Action: "deny_access", Since: 32, Handle: withSnapshot(denySnapshotAccess)},
		{Pattern: "GET /snapshots/{snapshot}/access-list", Since: 32, Handle: withSnapshot(listSnapshotRules)},
	},
		withLegacyAction(rest.Route{Pattern: shareAction, Action: "allow_access", Handle: allowShareAccess}),
		withLegacyAction(rest.Route{Pattern: shareAction, Action: "deny_access", Handle: denyShareAccess}),
	)
}

// ruleSpellingKey is the annotation that has a rule's address as the client wrote it. Cairn stores
// the canonical form, and Terraform replaces a rule whose text differs from its configuration.
const ruleSpellingKey = "openstack/access_to"

type snapshotRuleView struct {
	ID    string `json:"id"`
	Type  string `json:"access_type"`
	To    string `json:"access_to"`
	State string `json:"state"`
	// Key is a user's generated password. Only the response that creates the rule has it.
	Key string `json:"access_key,omitempty"`
}

type ruleView struct {
	ID        string            `json:"id"`
	ShareID   string            `json:"share_id,omitempty"`
	Type      string            `json:"access_type"`
	To        string            `json:"access_to"`
	Level     string            `json:"access_level"`
	State     string            `json:"state"`
	Key       rest.Nullable     `json:"access_key" since:"21"`
	CreatedAt rest.Time         `json:"created_at" since:"33"`
	UpdatedAt rest.Time         `json:"updated_at" since:"33"`
	Metadata  map[string]string `json:"metadata" since:"45"`
}

func newRuleView(r *rest.Request, rule *pb.AccessRule) ruleView {
	return ruleView{
		ID: rule.GetId(), Type: ruleType(rule), To: ruleClient(rule), Level: rule.GetLevel(), State: ruleState(r, cairn.RuleState(rule.GetState())),
		CreatedAt: rest.TimeOf(rule.GetCreatedAt()), Metadata: rule.GetMetadata(),
	}
}

func newSnapshotRuleView(r *rest.Request, rule *pb.AccessRule) snapshotRuleView {
	return snapshotRuleView{ID: rule.GetId(), Type: ruleType(rule), To: ruleClient(rule), State: ruleState(r, cairn.RuleState(rule.GetState()))}
}

// ruleType returns a rule's access_type. Manila has one type for local users and those of a domain.
func ruleType(rule *pb.AccessRule) string {
	if rule.GetKind() == string(cairn.AccessDomain) {
		return string(cairn.AccessUser)
	}
	return rule.GetKind()
}

// userRuleKind returns the kind of a share's user rules. They name accounts of the domain if the
// share is served over SMB in a network with Active Directory.
func userRuleKind(r *rest.Request, id string) (string, error) {
	s, err := resource.GetShare(r, cairn.FormatFiles, &pb.GetShareRequest{Share: id})
	if err != nil || s.GetNetworkId() == "" || s.GetProtocol() != string(cairn.ProtocolSMB) {
		return string(cairn.AccessUser), err
	}
	n, err := findShareNetwork(r, s.GetNetworkId())
	if slices.ContainsFunc(n.GetSecurityServices(), func(s *pb.AttachedService) bool { return s.GetKind() == string(cairn.SecurityActiveDirectory) }) {
		return string(cairn.AccessDomain), err
	}
	return string(cairn.AccessUser), err
}

// ruleClient returns a rule's access_to. It uses the annotation only if that means the same client,
// because a member could otherwise disguise whom the rule admits.
func ruleClient(rule *pb.AccessRule) string {
	spelling := rule.GetAnnotations()[ruleSpellingKey]
	if spelling == "" || rule.GetKind() != string(cairn.AccessIP) {
		return rule.GetWho()
	}
	written, writtenErr := cairn.ParseClient(spelling)
	if enforced, err := cairn.ParseClient(rule.GetWho()); err != nil || writtenErr != nil || written != enforced {
		return rule.GetWho()
	}
	return spelling
}

func ruleState(r *rest.Request, state cairn.RuleState) string {
	switch {
	case r.Version < 28 && state != cairn.RuleActive && state != cairn.RuleError:
		return "new"
	case state == cairn.RuleQueuedToUpdate: // Manila cannot change the level of a rule.
		state = cairn.RuleQueuedToApply
	case state == cairn.RuleUpdating:
		state = cairn.RuleApplying
	}
	return string(state)
}

type ruleBody struct {
	Type     string            `json:"access_type"`
	To       string            `json:"access_to"`
	Level    string            `json:"access_level"`
	Metadata map[string]string `json:"metadata"`
	ID       string            `json:"access_id"`
}

// createRule adds a rule. The result has the state in which Manila reports every new rule.
func createRule(r *rest.Request, target *pb.AccessTarget, body ruleBody) (*pb.AllowAccessResponse, error) {
	request := &pb.AllowAccessRequest{Target: target, Kind: body.Type, Who: body.To, Level: body.Level, Metadata: body.Metadata, Exclusive: true}
	if body.Type == string(cairn.AccessIP) && strings.ContainsAny(body.To, ":/") {
		request.Annotations = map[string]string{ruleSpellingKey: body.To}
	}
	switch {
	case body.Type == string(cairn.AccessIP) && strings.Contains(body.To, ":") && r.Version < 38:
		return nil, rest.BadRequest("access_to %.60q: want an IPv4 address; IPv6 needs microversion 2.38", body.To)
	case body.Type == string(cairn.AccessUser) && len(body.To) < 4:
		return nil, rest.BadRequest("access_to %q: want a user name of at least 4 characters", body.To)
	case body.Type == string(cairn.AccessUser):
		var err error
		if request.Kind, err = userRuleKind(r, target.GetShare()); err != nil {
			return nil, err
		}
	}
	response, err := r.Access.AllowAccess(r.Context(), request)
	if errors.Is(err, cairn.ErrExists) {
		return nil, rest.Remap(err, http.StatusConflict, http.StatusBadRequest)
	}
	if response.GetRule().GetState() == string(cairn.RuleApplying) {
		response.Rule.State = string(cairn.RuleQueuedToApply)
	}
	return response, err
}

// checkShareAcceptsRule applies Manila's conditions for a new rule to the displayed statuses.
func checkShareAcceptsRule(r *rest.Request, share *pb.Share) error {
	if status := shareStatus(share); status != "available" && status != "replication_change" && !strings.HasSuffix(status, "_error") {
		return rest.BadRequest("share %s: cannot get a rule in the status %.40q", share.GetId(), status)
	}
	for _, replica := range share.GetReplicas() {
		if replicaStatus(share, replica) == "error" {
			return rest.BadRequest("share %s: cannot get a rule while replica %s is in the status error", share.GetId(), replica.GetId())
		}
	}
	if r.Version < 28 && share.GetAccessState() == string(cairn.RuleError) {
		return rest.BadRequest("share %s: has a rule in the state error; deny that rule first", share.GetId())
	}
	return nil
}

func allowShareAccess(r *rest.Request) (rest.Response, error) {
	var body ruleBody
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	share, err := findShare(r, r.Param("share"))
	if err != nil {
		return rest.Response{}, err
	}
	if body.Level = cmp.Or(body.Level, string(cairn.AccessRW)); r.Version < 45 {
		body.Metadata = nil
	}
	if err := cmp.Or(checkShareAcceptsRule(r, share), checkShareMetadata(body.Metadata)); err != nil {
		return rest.Response{}, err
	}
	response, err := createRule(r, &pb.AccessTarget{Share: share.GetId()}, body)
	if err != nil {
		return rest.Response{}, err
	}
	view := newRuleView(r, response.GetRule())
	view.ShareID, view.Key = share.GetId(), rest.Nullable(response.GetPassword().GetPassword())
	return rest.OK("access", view)
}

// deleteRule revokes the rule that the body names. Unlike Manila, it does so in every status of the
// target, so that access can always be withdrawn.
func deleteRule(r *rest.Request, target *pb.AccessTarget) (rest.Response, error) {
	var body ruleBody
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	if body.ID == "" {
		return rest.Response{}, rest.BadRequest("%s.access_id: is missing", r.Action)
	}
	_, err := r.Access.DenyAccess(r.Context(), &pb.DenyAccessRequest{Target: target, Rule: body.ID})
	return rest.Empty(http.StatusAccepted, err)
}

func denyShareAccess(r *rest.Request) (rest.Response, error) {
	share, err := findShare(r, r.Param("share"))
	if err != nil {
		return rest.Response{}, err
	}
	return deleteRule(r, &pb.AccessTarget{Share: share.GetId()})
}

func listRulesByAction(r *rest.Request) (rest.Response, error) {
	return listShareRules(r, r.Param("share"), nil)
}

func listRulesByQuery(r *rest.Request) (rest.Response, error) {
	metadata, err := r.QueryDict("metadata")
	if err != nil {
		return rest.Response{}, err
	}
	if !r.Query.Has("share_id") {
		return rest.Response{}, rest.BadRequest("share_id: is missing")
	}
	response, err := listShareRules(r, r.Query.Get("share_id"), metadata)
	return response, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
}

func listShareRules(r *rest.Request, id string, metadata map[string]string) (rest.Response, error) {
	share, err := findOwnShare(r, id)
	if err != nil {
		return rest.Response{}, err
	}
	var views []ruleView
	if !isSoftDeleted(share) && !resource.IsUnplaced(share) { // Neither admits a client.
		response, err := r.Access.ListAccess(r.Context(), &pb.ListAccessRequest{Target: &pb.AccessTarget{Share: id}})
		if err != nil {
			return rest.Response{}, err
		}
		for _, rule := range response.GetRules() {
			if containsEntries(rule.GetMetadata(), metadata) {
				views = append(views, newRuleView(r, rule))
			}
		}
	}
	filters := []string{"id", "access_type", "access_to", "access_level"}
	return rest.Respond(r, rest.List{Name: "access_list", Filters: filters}, views)
}

// findShareRule returns the rule of the route. Rules of snapshots and attachments of volumes are
// not found.
func findShareRule(r *rest.Request) (*pb.GetAccessResponse, error) {
	id := r.Param("rule")
	if resource.IsID(id) {
		found, err := r.Access.GetAccess(r.Context(), &pb.GetAccessRequest{Rule: id})
		if err != nil || found.GetTarget().GetSnapshot() == "" && found.GetRule().GetKind() != string(cairn.AccessHost) {
			return found, err
		}
	}
	return nil, rest.NotFound("access rule %.60q: %w", id, cairn.ErrNotFound)
}

func showRule(r *rest.Request) (rest.Response, error) {
	found, err := findShareRule(r)
	if err != nil {
		return rest.Response{}, err
	}
	view := newRuleView(r, found.GetRule())
	view.ShareID = found.GetTarget().GetShare()
	return rest.OK("access", view)
}

func updateRuleMetadata(r *rest.Request) (rest.Response, error) {
	var metadata map[string]string
	if err := r.DecodeKey("metadata", &metadata); err != nil {
		return rest.Response{}, err
	}
	found, err := findShareRule(r)
	if err := cmp.Or(err, checkShareMetadata(metadata)); err != nil {
		return rest.Response{}, err
	}
	response, err := r.Access.UpdateAccess(r.Context(), &pb.UpdateAccessRequest{Rule: found.GetRule().GetId(), SetMetadata: metadata})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("metadata", response.GetRule().GetMetadata())
}

func deleteRuleMetadata(r *rest.Request) (rest.Response, error) {
	found, err := findShareRule(r)
	if err != nil {
		return rest.Response{}, err
	}
	key := r.Param("key")
	if _, ok := found.GetRule().GetMetadata()[key]; !ok {
		return rest.Response{}, rest.NotFound("metadata key %.60q: %w", key, cairn.ErrNotFound)
	}
	_, err = r.Access.UpdateAccess(r.Context(), &pb.UpdateAccessRequest{Rule: found.GetRule().GetId(), RemoveMetadata: []string{key}})
	return rest.Empty(http.StatusOK, err)
}

func snapshotTarget(s *pb.Snapshot) *pb.AccessTarget {
	return &pb.AccessTarget{Share: s.GetShare(), Snapshot: s.GetId()}
}

func allowSnapshotAccess(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	var body ruleBody
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	if status := snapshotStatus(s); status != "available" {
		return rest.Response{}, rest.BadRequest("snapshot %s: is %s, not available", s.GetId(), status)
	}
	response, err := createRule(r, snapshotTarget(s), ruleBody{Type: body.Type, To: body.To, Level: string(cairn.AccessRO)})
	if err != nil {
		return rest.Response{}, err
	}
	view := newSnapshotRuleView(r, response.GetRule())
	view.Key = response.GetPassword().GetPassword()
	return rest.Reply(http.StatusAccepted, "snapshot_access", view)
}

func denySnapshotAccess(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	return deleteRule(r, snapshotTarget(s))
}

func listSnapshotRules(r *rest.Request, s *pb.Snapshot) (rest.Response, error) {
	response, err := r.Access.ListAccess(r.Context(), &pb.ListAccessRequest{Target: snapshotTarget(s)})
	if err != nil {
		return rest.Response{}, err
	}
	var views []snapshotRuleView
	for _, rule := range response.GetRules() {
		views = append(views, newSnapshotRuleView(r, rule))
	}
	return rest.OK("snapshot_access_list", views)
}
