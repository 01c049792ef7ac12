package server

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestOverriddenRuleNotes(t *testing.T) {
	parse := func(text string) (rules []cairn.AccessRule) {
		for rule := range strings.FieldsSeq(text) {
			who, level, _ := strings.Cut(rule, "=")
			rules = append(rules, cairn.AccessRule{Kind: cairn.AccessIP, Who: who, Level: cairn.AccessLevel(level)})
		}
		return rules
	}
	for _, c := range []struct {
		name, existing, given string
		want                  []string // the overridden rules
	}{
		{"narrow rule last", "10.1.0.0/24=rw", "10.1.0.5=ro", []string{"10.1.0.5"}},
		{"wide rule last", "10.1.0.5=ro 10.1.0.8/30=ro 10.2.0.5=ro", "10.1.0.0/24=rw", []string{"10.1.0.5", "10.1.0.8/30"}},
		{"one request", "", "fd00::1=ro ::/0=rw 10.0.0.1=ro", []string{"fd00::1"}},
		{"a writer among readers", "10.1.0.0/24=ro", "10.1.0.5=rw", nil},
		{"the wide rule is lowered", "10.1.0.0/24=rw 10.1.0.5=ro", "10.1.0.0/24=ro", nil},
		{"the narrow rule is lowered", "10.1.0.0/24=rw 10.1.0.5=rw", "10.1.0.5=ro", []string{"10.1.0.5"}},
		{"an unrelated rule", "10.1.0.0/24=rw 10.1.0.5=ro", "10.2.0.0/24=rw", nil},
	} {
		var got []string
		for _, note := range overriddenRuleNotes(parse(c.existing), parse(c.given)) {
			got = append(got, strings.Fields(note)[1])
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: warnings for %v, want %v", c.name, got, c.want)
		}
	}
}
