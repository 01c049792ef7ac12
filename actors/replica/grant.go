package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// grant exports with the rules that are wanted. If the exporter refuses the set, the share is served with all of them that it takes,
// and the others are reported: one bad rule neither locks anybody out nor keeps others from getting and losing access.
func (p *publisher) grant(ctx context.Context, table *served, s Step) ([]cairn.ExportLocation, error) {
	locations, err := table.export(ctx, s.Export)
	all := s.Export.Rules
	taken := p.want.proven(all)
	if !refusesRules(err) || len(taken) == len(all) {
		return locations, err
	}
	p.refused = fmt.Errorf("%s: %w", s, err)
	g := &granting{table: table, spec: s.Export}
	for _, rule := range all {
		if p.want.Unproven[rule.ID] {
			g.without = append(g.without, rule.ID)
		}
	}
	if p.view.CommandVersion() >= fsm.RefusedRulesVersion { // else nobody can be told which
		if err := g.add(ctx, slices.Clone(g.without)); err != nil {
			return nil, err
		}
		p.without = append(p.without, g.without...)
	}
	return g.export(ctx, nil)
}

// refusesRules reports whether the exporter will never take what it was told.
func refusesRules(err error) bool {
	return errors.Is(err, cairn.ErrInvalid) || errors.Is(err, cairn.ErrNotSupported)
}

// granting finds the rules of an export that the exporter takes.
type granting struct {
	table   *served
	spec    drivers.ExportSpec
	without []cairn.RuleID // not in force
}

// add puts those of the rules in force that the exporter takes: all at once, or else each half by itself. Rules that are in force
// stay so.
func (g *granting) add(ctx context.Context, rules []cairn.RuleID) error {
	if len(rules) < len(g.without) { // else this is the whole set, which was refused
		_, err := g.export(ctx, rules)
		switch {
		case err == nil:
			g.without = slices.DeleteFunc(g.without, func(id cairn.RuleID) bool { return slices.Contains(rules, id) })
			return nil
		case !refusesRules(err):
			return err
		}
	}
	if len(rules) == 1 {
		return nil
	}
	half := len(rules) / 2
	if err := g.add(ctx, rules[:half]); err != nil {
		return err
	}
	return g.add(ctx, rules[half:])
}

// export exports with the rules that are in force and these.
func (g *granting) export(ctx context.Context, more []cairn.RuleID) ([]cairn.ExportLocation, error) {
	spec := g.spec
	spec.Rules = slices.DeleteFunc(slices.Clone(spec.Rules), func(r cairn.AccessRule) bool {
		return slices.Contains(g.without, r.ID) && !slices.Contains(more, r.ID)
	})
	return g.table.export(ctx, spec)
}
