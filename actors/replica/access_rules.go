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

// exportWithRules creates an export with the wanted access rules. If the exporter rejects the set,
// the share is exported with the rules that the exporter accepts, and the others are reported. One
// invalid rule therefore neither locks clients out nor blocks other grants and revocations.
func (p *publisher) exportWithRules(ctx context.Context, table *exportTable, s Step) ([]cairn.ExportLocation, error) {
	if layers, ok := p.pool().(drivers.LayeredPool); ok && p.want.Share.IsVolume() {
		s.Export.Layers = layers
	}
	locations, err := table.export(ctx, s.Export)
	all := s.Export.Rules
	accepted := p.want.acceptedRules(all)
	if !isRuleRejection(err) || len(accepted) == len(all) {
		return locations, err
	}
	p.ruleErr = fmt.Errorf("%s: %w", s, err)
	g := &ruleBisector{table: table, spec: s.Export}
	for _, rule := range all {
		if p.want.Unproven[rule.ID] {
			g.excluded = append(g.excluded, rule.ID)
		}
	}
	// Older command versions cannot report which rules were rejected.
	if p.view.CommandVersion() >= fsm.RefusedRulesVersion {
		if err := g.enableAcceptedRules(ctx, slices.Clone(g.excluded)); err != nil {
			return nil, err
		}
		p.rejectedRules = append(p.rejectedRules, g.excluded...)
	}
	return g.exportWithExtraRules(ctx, nil)
}

// isRuleRejection reports whether err means that the exporter will never accept the rules.
func isRuleRejection(err error) bool {
	return errors.Is(err, cairn.ErrInvalid) || errors.Is(err, cairn.ErrNotSupported)
}

// ruleBisector finds, by bisection, the access rules that an exporter accepts.
type ruleBisector struct {
	table    *exportTable
	spec     drivers.ExportSpec
	excluded []cairn.RuleID // Rules that are not in force.
}

// enableAcceptedRules puts into force those of the given rules that the exporter accepts. It tries
// them all together, and then each half recursively. Rules that are already in force stay in force.
func (g *ruleBisector) enableAcceptedRules(ctx context.Context, rules []cairn.RuleID) error {
	// Try only proper subsets, because the exporter has already rejected the complete set of rules.
	if len(rules) < len(g.excluded) {
		_, err := g.exportWithExtraRules(ctx, rules)
		switch {
		case err == nil:
			g.excluded = slices.DeleteFunc(g.excluded, func(id cairn.RuleID) bool { return slices.Contains(rules, id) })
			return nil
		case !isRuleRejection(err):
			return err
		}
	}
	if len(rules) == 1 {
		return nil
	}
	half := len(rules) / 2
	if err := g.enableAcceptedRules(ctx, rules[:half]); err != nil {
		return err
	}
	return g.enableAcceptedRules(ctx, rules[half:])
}

// exportWithExtraRules exports with the rules that are in force plus the additional ones.
func (g *ruleBisector) exportWithExtraRules(ctx context.Context, additional []cairn.RuleID) ([]cairn.ExportLocation, error) {
	spec := g.spec
	spec.Rules = slices.DeleteFunc(slices.Clone(spec.Rules), func(r cairn.AccessRule) bool {
		return slices.Contains(g.excluded, r.ID) && !slices.Contains(additional, r.ID)
	})
	return g.table.export(ctx, spec)
}
