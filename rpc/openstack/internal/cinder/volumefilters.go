package cinder

import (
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// parseMetadataFilter returns a predicate for a query parameter such as {'tier': 'gold'}.
func parseMetadataFilter(r *rest.Request, name string) (func(map[string]string) bool, error) {
	want, err := r.QueryDict(name)
	return func(metadata map[string]string) bool {
		for key, value := range want {
			if has, ok := metadata[key]; !ok || has != value {
				return false
			}
		}
		return true
	}, err
}

// parseTimeFilter returns a predicate for a query parameter such as gte:2026-01-01,lt:2026-02-01.
func parseTimeFilter(r *rest.Request, name string) (func(rest.Time) bool, error) {
	type comparison struct {
		limit   rest.Time
		results []int // the results of strings.Compare that match
	}
	var comparisons []comparison
	for text := range strings.FieldsFuncSeq(r.Query.Get(name), func(r rune) bool { return r == ',' }) {
		operator, operand, _ := strings.Cut(text, ":")
		c := comparison{results: map[string][]int{"gt": {1}, "gte": {0, 1}, "eq": {0}, "neq": {-1, 1}, "lt": {-1}, "lte": {-1, 0}}[operator]}
		for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05", time.DateTime, time.DateOnly} {
			if t, err := time.Parse(layout, operand); err == nil {
				c.limit = rest.NewTime(t)
			}
		}
		if c.results == nil || c.limit == "" {
			return nil, rest.BadRequest("%s %.60q: want gt, gte, eq, neq, lt or lte, a colon and a time in ISO 8601", name, text)
		}
		comparisons = append(comparisons, c)
	}
	return func(t rest.Time) bool {
		return !slices.ContainsFunc(comparisons, func(c comparison) bool {
			return !slices.Contains(c.results, strings.Compare(string(t), string(c.limit)))
		})
	}, nil
}
