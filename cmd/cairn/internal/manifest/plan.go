package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/schedule"
)

// Stage orders changes. The tasks of one stage must finish before the next stage starts.
type Stage int

// These are the stages of a plan, in order. Deletions come late, so that a failed apply leaves
// extra objects rather than missing ones.
const (
	stageCluster  Stage = iota - 1 // add pools, protocols, repositories and address ranges
	stagePrepare                   // create share types and networks, and raise quota limits
	stageCreate                    // create shares, change their types, and remove members from groups
	stageResize                    // resize shares; separate from type changes, because both lock the share
	stageSettings                  // changes that need an available share
	stagePrune                     // delete undeclared objects, groups before their members
	stageFinish                    // delete unused share types and lower quota limits
)

// Action is the symbol that marks a change in a diff as a creation, update or deletion.
type Action string

// Kinds of change in a diff.
const (
	Create Action = "+"
	Update Action = "~"
	Delete Action = "-"
)

// Change is one API request of a plan. If an apply stops after any change, a new plan resumes from
// there.
type Change struct {
	Position
	Stage   Stage
	Action  Action
	Project string // project of the object; empty for a share type
	Ref     string
	What    string
	Request proto.Message
	// PasswordFile, if set, has the password that the sender must add to the request.
	PasswordFile string
	// SecretKeyFile is like PasswordFile, for the secret of a repository's access key.
	SecretKeyFile string
	// RESTPasswordFile is like PasswordFile, for the login of a repository's REST server.
	RESTPasswordFile string
	// dependsOn lists the dry-run errors that earlier changes of the plan may resolve.
	dependsOn []error
}

// String returns the change as a line of a diff.
func (c Change) String() string {
	return fmt.Sprintf("%s %s: %s", c.Action, c.ObjectName(), c.What)
}

// ObjectName returns the name of the changed object, with its project if it has one.
func (c Change) ObjectName() string {
	if c.Project == "" {
		return c.Ref
	}
	return c.Project + " " + c.Ref
}

// MayBeResolvedByEarlierChange reports whether err, from a dry run of this change, may disappear
// once the plan's earlier changes are applied.
func (c Change) MayBeResolvedByEarlierChange(err error) bool {
	return slices.ContainsFunc(c.dependsOn, func(target error) bool { return errors.Is(err, target) })
}

// Options select what a plan deletes.
type Options struct {
	// Prune deletes undeclared objects of the kinds that the manifest lists.
	Prune bool
	// Types extends Prune to share types, which belong to all projects.
	Types bool
	// Snapshots allows Prune to delete shares and groups that have snapshots.
	Snapshots bool
}

// Plan lists the changes that take the cluster from its current state to a manifest.
type Plan struct {
	Changes []Change
	// Busy lists declared shares with a task in progress, such as one from an interrupted apply.
	Busy []*pb.Share
	// Retained counts the undeclared objects that are kept because Options.Prune is not set.
	Retained int
}

type planner struct {
	Plan
	Options
	types map[string]*shareType // share types as they will be after the plan
	// defaultTypes holds the names of the default types as they will be after the plan.
	defaultTypes map[defaultScope]string
	// pendingTypes holds the names of the types that this plan creates.
	pendingTypes      map[string]bool
	hasPendingRanges  bool // the plan creates a segment range
	hasPendingCluster bool // the plan changes a pool, protocol, repository or address range
	typesAt           Position
	err               error
}

// Compare plans the changes that turn the current state (have) into the declared state (want). It
// returns an error for the first declaration that is impossible or would lose data.
func Compare(want, have *Manifest, o Options) (*Plan, error) {
	p := &planner{Options: o, pendingTypes: map[string]bool{}, typesAt: want.typesAt}
	p.planCluster(want, have)
	p.planTypes(want, have)
	p.planDefaultTypes(want, have)
	p.planSegmentRanges(want, have)
	current := indexBy(have.projects, func(one *project) string { return one.name })
	for _, one := range want.projects {
		p.planProject(one, cmp.Or(current[one.name], &project{}))
	}
	p.planInheritedBackups(want, current)
	slices.SortStableFunc(p.Changes, func(a, b Change) int { return cmp.Compare(a.Stage, b.Stage) })
	return &p.Plan, p.err
}

func (p *planner) recordError(err error) {
	if p.err == nil {
		p.err = err
	}
}

// objectPlanner plans the changes to one object.
type objectPlanner struct {
	*planner
	project, ref string
	// target identifies the object in requests. It is the ID if the object exists, so that a
	// request cannot affect another object that has taken the name.
	target string
	// isPending is set if the object or one of its dependencies is not ready yet. An earlier change
	// in the plan, or a running task, must first create or modify it.
	isPending bool
	// needsQuota is set if an earlier change in the plan raises a quota limit of the object's
	// project.
	needsQuota bool
}

func (s *objectPlanner) addChange(at Position, stage Stage, action Action, request proto.Message, format string, args ...any) {
	c := Change{Position: at, Stage: stage, Action: action, Project: s.project, Ref: s.ref, What: fmt.Sprintf(format, args...), Request: request}
	if s.isPending {
		c.dependsOn = []error{cairn.ErrNotFound, cairn.ErrExists, cairn.ErrBusy, cairn.ErrPrecondition, cairn.ErrInUse, cairn.ErrNotSupported}
	}
	if s.hasPendingCluster {
		c.dependsOn = append(c.dependsOn, cairn.ErrPrecondition, cairn.ErrNotSupported, cairn.ErrCapacity)
	}
	if s.needsQuota {
		c.dependsOn = append(c.dependsOn, cairn.ErrQuota)
	}
	s.Changes = append(s.Changes, c)
}

// shouldPrune reports whether to delete an object that the manifest does not declare. If the answer
// is no, it increments p.Retained.
func (p *planner) shouldPrune() bool {
	if !p.Prune {
		p.Retained++
	}
	return p.Prune
}

func (p *planner) planTypes(want, have *Manifest) {
	name := func(t *shareType) string { return t.name }
	p.types = indexBy(have.types, name)
	for _, t := range want.types {
		live := p.types[t.name]
		if live.yieldsTo(t) {
			live = nil // The server renames it when the declared type is created.
		}
		if live != nil || !t.refersToBuiltInType() {
			p.planType(t, live)
		}
	}
	if !p.Types || want.typesAt.Line == 0 {
		return
	}
	declared, used := indexBy(want.types, name), shareTypesInUse(have)
	for _, t := range have.types {
		if declared[t.name] == nil && !t.isBuiltIn() && p.shouldPrune() {
			s := &objectPlanner{planner: p, ref: "type/" + t.name, isPending: used[t.name]}
			s.addChange(want.typesAt, stageFinish, Delete, &pb.DeleteTypeRequest{Name: t.name}, "delete")
			delete(p.types, t.name)
		}
	}
}

// isBuiltIn reports whether manifests can use the type without declaring it.
func (t *shareType) isBuiltIn() bool {
	if yielding := cairn.YieldingType(t.name); yielding != nil {
		return *t.description == yielding.Description
	}
	builtIn := cairn.BuiltInType(t.name)
	hasFailover := builtIn != nil && t.specs["replication_type"] == string(builtIn.Replication) &&
		t.specs[cairn.SpecDefaultReplicas] == builtIn.Specs[cairn.SpecDefaultReplicas]
	return hasFailover || t.name == cairn.DefaultType || t.name == cairn.VolumeType
}

// yieldsTo reports whether t, which may be nil, is a built-in type that gives up its name to the
// declared one. A declaration that repeats its description, as an export does, or that only sets
// schedules or project access, refers to the built-in type itself.
func (t *shareType) yieldsTo(declared *shareType) bool {
	if t == nil || cairn.YieldingType(t.name) == nil || !t.isBuiltIn() {
		return false
	}
	if declared.description != nil {
		return *declared.description != *t.description
	}
	return declared.format != "" || declared.specs != nil || len(declared.keys) <= 1
}

func shareTypesInUse(m *Manifest) map[string]bool {
	used := map[string]bool{}
	for _, p := range m.projects {
		for _, s := range p.shares {
			used[s.typeName] = true
		}
	}
	return used
}

func (p *planner) planType(want, have *shareType) {
	s := &objectPlanner{planner: p, ref: "type/" + want.name, target: "type/" + want.name}
	next := shareType{name: want.name, format: string(cairn.FormatFiles), description: new(""), private: new(false)}
	if have != nil {
		next = *have
	}
	next.format, next.description = cmp.Or(want.format, next.format), cmp.Or(want.description, next.description)
	if want.specs != nil {
		next.specs = normalizeExtraSpecs(want.specs)
	}
	if next.private = cmp.Or(want.private, next.private); want.projects != nil {
		next.projects = want.projects
	}
	if key := firstDifferingTypeKey(&next, have); key != "" {
		if !p.Prune {
			p.recordError(want.keyPosition(key).preconditionf("%s: exists with other %s, which apply does not change; an administrator can use cairn type set, declare a type with a new name, or replace an unused type with --prune", s.ref, key))
		}
		s.addChange(want.keyPosition(key), stagePrepare, Delete, &pb.DeleteTypeRequest{Name: want.name}, "delete, to replace it")
		s.isPending, have = true, nil
	}
	if have == nil {
		created := &pb.ShareType{Name: next.name, Format: next.format, Description: *next.description, Specs: next.specs, Private: *next.private, Projects: next.projects}
		if next.live != nil { // A replacement keeps what a manifest cannot or need not declare.
			created.DisplayName, created.Annotations = next.live.DisplayName, next.live.GetAnnotations()
			created.BackupSchedule = next.live.GetBackupSchedule()
		}
		s.addChange(want.Position, stagePrepare, Create, &pb.CreateTypeRequest{Type: created}, "create")
		s.isPending, p.pendingTypes[want.name], next.snapshots = true, true, scheduleSpec{}
	} else {
		s.planTypeAccess(want.Position, &next, have)
	}
	p.types[want.name] = &next
	if want.snapshots.when != "" {
		s.requireSnapshotSupport(want.keyPosition("snapshots"), &next)
	}
	s.planSnapshotSchedule(want.keyPosition("snapshots"), want.snapshots, next.snapshots)
}

func without(projects, others []string) []string {
	return slices.DeleteFunc(slices.Clone(projects), func(project string) bool { return slices.Contains(others, project) })
}

// planTypeAccess changes which projects can use an existing type.
func (s *objectPlanner) planTypeAccess(at Position, want, have *shareType) {
	added, removed := without(want.projects, have.projects), without(have.projects, want.projects)
	if *want.private == *have.private && len(added)+len(removed) == 0 {
		return
	}
	s.addChange(at, stagePrepare, Update, &pb.UpdateTypeRequest{Type: want.name, Private: want.private, AddProjects: added, RemoveProjects: removed}, "change its project access")
	s.pendingTypes[want.name] = true
}

// firstDifferingTypeKey compares a declared share type with the existing one. It returns the first
// YAML key whose value differs, or "".
func firstDifferingTypeKey(want, have *shareType) string {
	switch {
	case have == nil:
	case want.format != have.format:
		return "format"
	case !maps.Equal(want.specs, have.specs):
		return "specs"
	case *want.description != *have.description:
		return "description"
	}
	return ""
}

func (s *objectPlanner) requireSnapshotSupport(at Position, t *shareType) {
	if t != nil && t.specs["snapshot_support"] != "true" {
		s.recordError(at.preconditionf("%s: needs snapshots, but type %s does not have snapshot_support; use a type that has it", s.ref, t.name))
	}
}

func (s *objectPlanner) planSnapshotSchedule(at Position, want, have scheduleSpec) {
	s.planSchedule(at, "snapshots", want, have, &pb.SetScheduleRequest{Target: s.target, Project: s.project, When: want.when, Keep: want.keep, LockSeconds: int64(want.lock / time.Second)})
}

func (s *objectPlanner) planSchedule(at Position, what string, want, have scheduleSpec, request proto.Message) {
	switch {
	case want == have:
	case want.when == "":
		if s.shouldPrune() {
			s.addChange(at, stagePrune, Delete, request, "schedule of %s (%s)", what, have)
		}
	case have.when == "":
		s.addChange(at, stageSettings, Create, request, "schedule of %s (%s)", what, want)
	default:
		s.addChange(at, stageSettings, Update, request, "schedule of %s (%s) -> (%s)", what, have, want)
	}
	// Validate only a changed schedule, because an older version may have accepted one that is
	// invalid today.
	if want != have && want.keep != "" {
		if err := schedule.Check(cairn.Schedule{When: want.when, Keep: want.keep}); err != nil {
			s.recordError(at.Wrap(err))
		}
	}
}

func (p scheduleSpec) String() string {
	text := p.when
	if p.keep != "" {
		text += ", keep " + p.keep
	}
	if p.lock != 0 {
		text += ", lock " + cairn.FormatDuration(p.lock)
	}
	if p.repository != "" {
		text += ", to " + p.repository
	}
	return text
}

// planQuota plans a project's quota changes and reports whether any limit rises. Limits are raised
// in the first stage and lowered in the last, so that the quota does not block the changes in
// between.
func (p *planner) planQuota(name string, want, have quota) bool {
	s := &objectPlanner{planner: p, project: name, ref: "quota"}
	requests := map[Stage]*pb.SetQuotaRequest{stagePrepare: {Project: name}, stageFinish: {Project: name}}
	texts := map[Stage][]string{}
	next := map[string]int64{}
	maps.Copy(next, have.limits)
	maps.Copy(next, want.limits)
	for _, l := range quotaLimits() {
		from, to := l.valueInQuota(have.limits), l.valueInQuota(next)
		if from == to {
			continue
		}
		stage := stagePrepare
		if l.effectiveValue(next) < l.effectiveValue(have.limits) && (from != unsetLimit || l.shared == "" || l.effectiveValue(have.limits) == math.MaxInt64) {
			// Lower a limit only in the last stage. The exception is a project's first separate
			// limit for volumes. Setting it frees quota, because volumes then stop counting against
			// the limit for shares.
			stage = stageFinish
		}
		*l.field(requests[stage]) = &to
		texts[stage] = append(texts[stage], fmt.Sprintf("%s %s -> %s", l.key, l.format(from), l.format(to)))
	}
	for _, stage := range slices.Sorted(maps.Keys(texts)) {
		s.addChange(want.Position, stage, Update, requests[stage], "%s", strings.Join(texts[stage], ", "))
	}
	return len(texts[stagePrepare]) > 0
}

func (l limit) valueInQuota(quota map[string]int64) int64 {
	if n, ok := quota[l.key]; ok {
		return n
	}
	return l.valueWithoutQuota()
}

// effectiveValue returns the number that this limit enforces: math.MaxInt64 if it is unlimited, and
// the fallback limit or the default if it is unset.
func (l limit) effectiveValue(quota map[string]int64) int64 {
	switch n := l.valueInQuota(quota); {
	case n == cairn.Unlimited:
		return math.MaxInt64
	case n != unsetLimit:
		return n
	case l.shared != "":
		return limit{key: l.shared}.effectiveValue(quota)
	}
	return l.defaultValue
}
