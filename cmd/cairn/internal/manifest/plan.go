package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/schedule"
)

// Stage orders changes. The tasks of one stage have to end before the next stage starts.
type Stage int

// Deletions come late, so that a failure leaves too much rather than too little.
const (
	stagePrepare  Stage = iota // types, and limits that rise
	stageCreate                // new shares, new types of shares, and members that leave a group
	stageResize                // after a new type, because both lock the share
	stageSettings              // everything that needs an available share
	stagePrune                 // groups before their members
	stageFinish                // unused types, and limits that fall
)

// Action is the sign of a change in a diff.
type Action string

// The actions.
const (
	Create Action = "+"
	Update Action = "~"
	Delete Action = "-"
)

// Change is one request. Each leaves a state from which a new plan continues.
type Change struct {
	Position
	Stage   Stage
	Action  Action
	Project string // empty for a type
	Ref     string
	What    string
	Request proto.Message
	// dependsOn are the errors of a dry run that earlier changes of the plan can remove.
	dependsOn []error
}

// String returns the change as a line of a diff.
func (c Change) String() string {
	return fmt.Sprintf("%s %s: %s", c.Action, c.Object(), c.What)
}

// Object names what changes.
func (c Change) Object() string {
	if c.Project == "" {
		return c.Ref
	}
	return c.Project + " " + c.Ref
}

// Expects reports whether err, from a dry run before the first change, is no reason to stop.
func (c Change) Expects(err error) bool {
	return slices.ContainsFunc(c.dependsOn, func(target error) bool { return errors.Is(err, target) })
}

// Options select what a plan deletes.
type Options struct {
	// Prune deletes what the manifest covers but does not declare.
	Prune bool
	// Types extends Prune to share types, which belong to all projects.
	Types bool
	// Snapshots allows Prune to delete shares and groups that have snapshots.
	Snapshots bool
}

// Plan is the way from the current state to a manifest.
type Plan struct {
	Changes []Change
	// Busy are declared shares with work in progress, such as that of an interrupted apply.
	Busy []*pb.Share
	// Retained counts the deletions that Options.Prune would add.
	Retained int
}

type planner struct {
	Plan
	Options
	types map[string]*shareType // as they will be
	// pendingTypes are created by this plan.
	pendingTypes map[string]bool
	typesAt      Position
	err          error
}

// Compare plans the changes that turn have into want. It returns the first declaration that is
// impossible or would lose data as an error.
func Compare(want, have *Manifest, o Options) (*Plan, error) {
	p := &planner{Options: o, pendingTypes: map[string]bool{}, typesAt: want.typesAt}
	p.planTypes(want, have)
	current := index(have.projects, func(one *project) string { return one.name })
	for _, one := range want.projects {
		p.planProject(one, cmp.Or(current[one.name], &project{}))
	}
	slices.SortStableFunc(p.Changes, func(a, b Change) int { return cmp.Compare(a.Stage, b.Stage) })
	return &p.Plan, p.err
}

func (p *planner) fail(err error) {
	if p.err == nil {
		p.err = err
	}
}

// subject is the object that changes are planned for.
type subject struct {
	*planner
	project, ref string
	// target names it in requests: by ID if it exists, so that a new owner of the name is safe.
	target string
	// isPending: earlier changes or running tasks create or change what it needs.
	isPending bool
	// needsQuota: the plan raises a limit of the project first.
	needsQuota bool
}

func (s *subject) add(at Position, stage Stage, action Action, request proto.Message, format string, args ...any) {
	c := Change{Position: at, Stage: stage, Action: action, Project: s.project, Ref: s.ref, What: fmt.Sprintf(format, args...), Request: request}
	if s.isPending {
		c.dependsOn = []error{cairn.ErrNotFound, cairn.ErrExists, cairn.ErrBusy, cairn.ErrPrecondition, cairn.ErrInUse, cairn.ErrNotSupported}
	}
	if s.needsQuota {
		c.dependsOn = append(c.dependsOn, cairn.ErrQuota)
	}
	s.Changes = append(s.Changes, c)
}

// prunes reports whether something that is not declared is deleted.
func (p *planner) prunes() bool {
	if !p.Prune {
		p.Retained++
	}
	return p.Prune
}

func (p *planner) planTypes(want, have *Manifest) {
	name := func(t *shareType) string { return t.name }
	p.types = index(have.types, name)
	for _, t := range want.types {
		p.planType(t, p.types[t.name])
	}
	if !p.Types || want.typesAt.Line == 0 {
		return
	}
	declared, used := index(want.types, name), usedTypes(have)
	for _, t := range have.types {
		if declared[t.name] == nil && t.name != cairn.DefaultType && t.name != cairn.VolumeType && p.prunes() {
			s := &subject{planner: p, ref: "type/" + t.name, isPending: used[t.name]}
			s.add(want.typesAt, stageFinish, Delete, &pb.DeleteTypeRequest{Name: t.name}, "delete")
			delete(p.types, t.name)
		}
	}
}

func usedTypes(m *Manifest) map[string]bool {
	used := map[string]bool{}
	for _, p := range m.projects {
		for _, s := range p.shares {
			used[s.typeName] = true
		}
	}
	return used
}

func (p *planner) planType(want, have *shareType) {
	s := &subject{planner: p, ref: "type/" + want.name, target: "type/" + want.name}
	next := shareType{name: want.name, format: string(cairn.FormatFiles), description: new("")}
	if have != nil {
		next = *have
	}
	next.format, next.description = cmp.Or(want.format, next.format), cmp.Or(want.description, next.description)
	if want.specs != nil {
		next.specs = normalSpecs(want.specs)
	}
	if key := typeDifference(&next, have); key != "" {
		if !p.Prune {
			p.fail(want.at(key).rejectf("%s: exists with other %s, and a type cannot change; declare a type with a new name and give it to the shares, or replace an unused type with --prune", s.ref, key))
		}
		s.add(want.at(key), stagePrepare, Delete, &pb.DeleteTypeRequest{Name: want.name}, "delete, to replace it")
		s.isPending, have = true, nil
	}
	if have == nil {
		created := &pb.ShareType{Name: next.name, Format: next.format, Description: *next.description, Specs: next.specs}
		s.add(want.Position, stagePrepare, Create, &pb.CreateTypeRequest{Type: created}, "create")
		s.isPending, p.pendingTypes[want.name], next.snapshots = true, true, plan{}
	}
	p.types[want.name] = &next
	if want.snapshots.when != "" {
		s.requireSnapshots(want.at("snapshots"), &next)
	}
	s.planSnapshots(want.at("snapshots"), want.snapshots, next.snapshots)
}

// typeDifference returns the key in which a type differs from the existing one, or "".
func typeDifference(want, have *shareType) string {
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

func (s *subject) requireSnapshots(at Position, t *shareType) {
	if t != nil && t.specs["snapshot_support"] != "true" {
		s.fail(at.rejectf("%s: needs snapshots, but type %s does not have snapshot_support; use a type that has it", s.ref, t.name))
	}
}

func (s *subject) planSnapshots(at Position, want, have plan) {
	s.planSchedule(at, "snapshots", want, have, &pb.SetScheduleRequest{Target: s.target, Project: s.project, When: want.when, Keep: want.keep})
}

func (s *subject) planSchedule(at Position, what string, want, have plan, request proto.Message) {
	switch {
	case want == have:
	case want.when == "":
		if s.prunes() {
			s.add(at, stagePrune, Delete, request, "schedule of %s (%s)", what, have)
		}
	case have.when == "":
		s.add(at, stageSettings, Create, request, "schedule of %s (%s)", what, want)
	default:
		s.add(at, stageSettings, Update, request, "schedule of %s (%s) -> (%s)", what, have, want)
	}
	// A schedule that an older version accepted stays valid as long as it is unchanged.
	if want != have && want.keep != "" {
		if err := schedule.Check(cairn.Schedule{When: want.when, Keep: want.keep}); err != nil {
			s.fail(at.Wrap(err))
		}
	}
}

func (p plan) String() string {
	text := p.when
	if p.keep != "" {
		text += ", keep " + p.keep
	}
	if p.repository != "" {
		text += ", to " + p.repository
	}
	return text
}

// planQuota raises limits first and lowers them last, so that the manifest's own shares fit
// whenever they fit either quota. It reports whether a limit rises.
func (p *planner) planQuota(name string, want, have quota) bool {
	s := &subject{planner: p, project: name, ref: "quota"}
	requests := map[Stage]*pb.SetQuotaRequest{stagePrepare: {Project: name}, stageFinish: {Project: name}}
	texts := map[Stage][]string{}
	next := map[string]int64{}
	maps.Copy(next, have.limits)
	maps.Copy(next, want.limits)
	for _, l := range limits() {
		from, to := l.value(have.limits), l.value(next)
		if from == to {
			continue
		}
		stage := stagePrepare
		if l.effective(next) < l.effective(have.limits) && (from != unsetLimit || l.shared == "" || l.effective(have.limits) == math.MaxInt64) {
			stage = stageFinish // a first limit for volumes also frees a finite limit of shares, so it is not here
		}
		*l.field(requests[stage]) = &to
		texts[stage] = append(texts[stage], fmt.Sprintf("%s %s -> %s", l.key, l.format(from), l.format(to)))
	}
	for _, stage := range slices.Sorted(maps.Keys(texts)) {
		s.add(want.Position, stage, Update, requests[stage], "%s", strings.Join(texts[stage], ", "))
	}
	return len(texts[stagePrepare]) > 0
}

func (l limit) value(quota map[string]int64) int64 {
	if n, ok := quota[l.key]; ok {
		return n
	}
	return l.initial()
}

// effective returns the number that the limit admits.
func (l limit) effective(quota map[string]int64) int64 {
	switch n := l.value(quota); {
	case n == cairn.Unlimited:
		return math.MaxInt64
	case n != unsetLimit:
		return n
	case l.shared != "":
		return limit{key: l.shared}.effective(quota)
	}
	return l.standard
}
