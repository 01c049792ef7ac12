package takeover

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// stageKey is the annotation of an incomplete takeover. Its value is the next stage.
const (
	stageKey       = "openstack/takeover"
	stageAccess    = "access"
	stageSnapshots = "snapshots"
)

// oldNameKey is the annotation with the name that the data had in the old service.
const oldNameKey = "openstack/takeover-object"

// item is the plan for one resource. Exactly one of request, share and problem is set.
type item struct {
	*Resource
	request *pb.ManageShareRequest
	share   *pb.Share // the result of an earlier run
	problem error     // why the resource stays untouched
}

// oldName returns the name of the data in the old service, or "". Members can write annotations,
// so it ignores one that names another resource's data, or that a shell would interpret.
func (i *item) oldName() string {
	name := cmp.Or(i.request.GetObject(), i.share.GetAnnotations()[oldNameKey])
	if _, ok := cutID(name, i.ObjectID); !ok || !regexp.MustCompile(`^[\w.:+-]+$`).MatchString(name) {
		return ""
	}
	return name
}

// plan decides what happens to each resource on a host that has a pool. It is pure.
func plan(source *Source, s *state, dissolveGroups bool) (items []item) {
	p := planner{source: source, state: s, dissolveGroups: dissolveGroups, budget: newBudget(s, source.Format), claimed: map[*pb.PoolObject]string{}}
	for _, r := range source.Resources {
		if s.pools[r.Host] == nil {
			continue
		}
		i := item{Resource: r, share: s.shares[r.ID]}
		if i.share == nil {
			i.request, i.problem = p.planAdoption(r)
		}
		items = append(items, i)
	}
	return items
}

type planner struct {
	*state
	source         *Source
	dissolveGroups bool
	budget         *budget
	claimed        map[*pb.PoolObject]string // the ID of the resource that gets each object
}

func (p *planner) planAdoption(r *Resource) (*pb.ManageShareRequest, error) {
	pool := p.pools[r.Host]
	if err := cmp.Or(p.checkOldState(r), checkRules(r.Rules), checkSnapshots(r, pool)); err != nil {
		return nil, err
	}
	t, err := p.findType(r)
	if err != nil {
		return nil, err
	}
	object, err := p.findData(r, pool)
	if err != nil {
		return nil, err
	}
	if err := p.budget.charge(r, t, pool); err != nil {
		return nil, err
	}
	p.claimed[object] = r.ID
	node, name, _ := strings.Cut(pool.GetName(), "/")
	request := &pb.ManageShareRequest{
		Id: r.ID, Project: r.Project, Name: r.cairnName(p.source.kind()), DisplayName: &r.Name, Description: r.Description, Metadata: r.Metadata,
		Node: node, Pool: name, Object: object.GetName(), Size: r.Size, Type: t.GetName(), Format: string(p.source.Format), Protocol: string(r.Protocol),
		Public: r.IsPublic, Annotations: map[string]string{stageKey: stageAccess, oldNameKey: object.GetName()},
	}
	maps.Copy(request.GetAnnotations(), r.Annotations)
	if r.Protocol == cinderProtocol && !pool.servesISCSI() {
		request.Protocol = string(cairn.Protocols(cairn.FormatBlock)[0])
	}
	return request, nil
}

func (p *pool) servesISCSI() bool {
	return slices.Contains(p.GetProtocols(), string(cinderProtocol))
}

func (p *planner) checkOldState(r *Resource) error {
	switch {
	case r.Obstacle != "":
		return errors.New(r.Obstacle)
	case r.Status != "available":
		return fmt.Errorf("has the status %.40q, not available", r.Status)
	case r.ID == "": // Cairn would generate one.
		return errors.New("has no ID")
	case r.Group != "" && !p.dissolveGroups:
		return fmt.Errorf("is in group %.40s, which cannot be retained; --dissolve-groups takes it over without the group", r.Group)
	}
	return cairn.CheckName("project", r.Project)
}

// checkRules rejects rules that Cairn would enforce differently.
func checkRules(rules []Rule) error {
	levels := map[netip.Prefix]string{}
	for _, rule := range rules {
		client, err := cairn.ParseClient(rule.Who)
		switch {
		case rule.State != "active":
			return fmt.Errorf("its rule for %.60q is in the state %.40q; wait until it is active, or revoke it", rule.Who, rule.State)
		case rule.Kind != string(cairn.AccessIP) || err != nil:
			return fmt.Errorf("its rule for %.60q is not for an address or network; revoke it", rule.Who)
		case cmp.Or(levels[client], rule.Level) != rule.Level:
			return fmt.Errorf("has rules with different levels for %s; revoke one of them", client)
		}
		levels[client] = rule.Level
	}
	return nil
}

func checkSnapshots(r *Resource, p *pool) error {
	if len(r.Snapshots) > 0 && !slices.Contains(p.GetCapabilities(), string(cairn.CapAdoptSnapshot)) {
		return fmt.Errorf("has snapshots, which pool %s cannot take over", p.GetName())
	}
	for _, s := range r.Snapshots {
		if s.Status != "available" {
			return fmt.Errorf("its snapshot %s has the status %.40q, not available", s.ID, s.Status)
		}
		// Other pools list an object's snapshots only when the object is managed.
		if p.GetDriver() == "lvm" {
			if _, err := p.findObject(func(*pb.PoolObject) bool { return true }, s.ObjectIDs...); err != nil {
				return fmt.Errorf("snapshot %s: %w", s.ID, err)
			}
		}
	}
	return nil
}

// findType returns the type that OpenStack's clients see under the resource's type name.
func (p *planner) findType(r *Resource) (*pb.ShareType, error) {
	find := func(name func(*pb.ShareType) string, want string) *pb.ShareType {
		for _, t := range p.types {
			if t.GetFormat() == string(p.source.Format) && name(t) == want {
				return t
			}
		}
		return nil
	}
	t := find(func(t *pb.ShareType) string { return cmp.Or(t.GetDisplayName(), t.GetName()) }, r.Type)
	if t == nil && (r.Type == "" || r.Type == "__DEFAULT__") { // the name of Cinder's built-in type
		t = cmp.Or(find((*pb.ShareType).GetName, cairn.VolumeType), find((*pb.ShareType).GetName, cairn.DefaultType))
	}
	switch {
	case t == nil:
		return nil, p.missingTypeError(r)
	case t.GetPrivate() && !slices.Contains(t.GetProjects(), r.Project):
		return nil, fmt.Errorf("type %s is private, and not offered to project %s", t.GetName(), r.Project)
	case len(r.Snapshots) > 0 && t.GetSpecs()["snapshot_support"] != "true":
		return nil, fmt.Errorf("has snapshots, but type %s lacks snapshot_support=true", t.GetName())
	case r.IsMultiattach && !(&cairn.ShareType{Specs: t.GetSpecs()}).MultiAttach():
		return nil, fmt.Errorf("can have several attachments, but type %s lacks multiattach=true", t.GetName())
	}
	return t, nil
}

func (p *planner) missingTypeError(r *Resource) error {
	name, rename := r.Type, ""
	if cairn.CheckName("type", r.Type) != nil || slices.ContainsFunc(p.types, func(t *pb.ShareType) bool { return t.GetName() == r.Type }) {
		name, rename = "NAME", fmt.Sprintf(" && cairn type set NAME --display-name '%s'", strings.ReplaceAll(r.Type, "'", `'\''`))
	}
	command := fmt.Sprintf("cairn type create %s --format %s --spec snapshot_support=true", name, p.source.Format)
	if r.IsMultiattach {
		command += " --spec multiattach=true"
	}
	return fmt.Errorf("%s type %.80q does not exist; create it with the extra specs that you need, and with --private --allow %s if the old type is private: %s",
		p.source.kind(), r.Type, r.Project, command+rename)
}

// findData returns the dataset or logical volume of a resource.
func (p *planner) findData(r *Resource, pool *pool) (*pb.PoolObject, error) {
	isVolume := p.source.Format == cairn.FormatBlock
	// LVM lists a thin clone as a snapshot of its origin, once that is managed.
	object, err := pool.findObject(func(o *pb.PoolObject) bool { return isVolume || o.GetShare() == "" }, r.ObjectID)
	switch {
	case err != nil:
		return nil, err
	case p.claimed[object] != "":
		return nil, fmt.Errorf("object %s also belongs to %s", object.GetName(), p.claimed[object])
	case object.GetSize() > r.Size || isVolume && object.GetSize() != r.Size:
		return nil, fmt.Errorf("has %s, but object %s has %d bytes", cairn.FormatSize(r.Size), object.GetName(), object.GetSize())
	}
	return object, nil
}
