package manifest

import (
	"cmp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// defaultScope is what one default type applies to. The project may be AllProjects.
type defaultScope struct{ project, format string }

func (p *parser) defaultForDecoder(into *[]string) field {
	return func(n *yaml.Node) {
		*into = []string{}
		p.decodeList(n, func(n *yaml.Node) {
			project := n.Value
			if project != AllProjects {
				p.resourceNameDecoder("project", &project)(n)
			}
			*into = append(*into, project)
		})
		slices.Sort(*into)
		*into = slices.Compact(*into)
	}
}

// planDefaultTypes follows planTypes, so that a type exists and is offered before it is a default.
func (p *planner) planDefaultTypes(want, have *Manifest) {
	p.defaultTypes = map[defaultScope]string{}
	for _, t := range have.types {
		for _, project := range t.defaultFor {
			p.defaultTypes[defaultScope{project, t.format}] = t.name
		}
	}
	declared := map[defaultScope]string{}
	for _, t := range want.types {
		if t.defaultFor == nil {
			continue
		}
		at, next := t.keyPosition("default_for"), p.findType(t.name)
		added, removed := without(t.defaultFor, next.defaultFor), without(next.defaultFor, t.defaultFor)
		// A member's export lacks the other projects, so only a prune of the whole cluster removes any.
		if len(removed) > 0 && (!p.Types || !p.shouldPrune()) {
			removed = nil
		}
		for _, project := range removed {
			if scope := (defaultScope{project, next.format}); p.defaultTypes[scope] == t.name {
				delete(p.defaultTypes, scope)
			}
		}
		for _, project := range t.defaultFor {
			scope := defaultScope{project, next.format}
			if other := declared[scope]; other != "" {
				p.recordError(at.invalidf("type/%s: default_for: type %s also lists %q; remove it from one of them", t.name, other, project))
			}
			declared[scope], p.defaultTypes[scope] = t.name, t.name
		}
		s := &objectPlanner{planner: p, ref: "type/" + t.name, isPending: p.pendingTypes[t.name]}
		if len(added) > 0 {
			s.addChange(at, stagePrepare, Update, &pb.UpdateTypeRequest{Type: t.name, AddDefaultFor: added}, "default for %s", strings.Join(added, ", "))
		}
		if len(removed) > 0 {
			s.addChange(at, stagePrune, Delete, &pb.UpdateTypeRequest{Type: t.name, RemoveDefaultFor: removed}, "default for %s", strings.Join(removed, ", "))
		}
	}
}

// defaultTypeName returns the type of a new share or volume whose declaration names none.
func (p *planner) defaultTypeName(project string, kind cairn.Kind) string {
	format, builtIn := string(storageFormatForKind(kind)), cairn.DefaultType
	if kind == cairn.KindVolume {
		builtIn = cairn.VolumeType
	}
	return cmp.Or(p.defaultTypes[defaultScope{project, format}], p.defaultTypes[defaultScope{AllProjects, format}], builtIn)
}
