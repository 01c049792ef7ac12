package server

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// maxSingleConditions is how many resources with one cause are still listed one by one.
	maxSingleConditions = 3
	// maxCausesOfKind bounds the causes whose messages differ, for example by the name of a file.
	maxCausesOfKind = 5
	maxExamples     = 5
)

// conditionKind is what the conditions of one cause have in common, besides their message.
type conditionKind struct {
	resource cairn.Kind
	health   cairn.Health
	reason   cairn.Reason
}

// cause has the positions of its conditions in the list of all.
type cause struct {
	members  []int
	isVaried bool // whether their messages differ
}

// firstOfEachResource omits the further conditions of a resource, such as one for each mirror.
func (c cause) firstOfEachResource(all []cairn.Condition) []int {
	type resource struct {
		project cairn.ProjectID
		ref     cairn.Ref
	}
	seen := make(map[resource]bool)
	return slices.DeleteFunc(slices.Clone(c.members), func(i int) bool {
		key := resource{all[i].Project, all[i].Resource}
		isRepeated := seen[key]
		seen[key] = true
		return isRepeated
	})
}

// listConditions adds the conditions to the response: the page that the request selects, or else the
// first ones and the causes of all.
func listConditions(response *pb.GetHealthResponse, all []cairn.Condition, req *pb.GetHealthRequest) (err error) {
	if req.GetPageSize() != 0 {
		byKey := make(map[string]cairn.Condition, len(all))
		for _, c := range all {
			byKey[conditionKey(c)] = c
		}
		response.Conditions, response.NextPageToken, err = paginate(slices.Values(slices.Sorted(maps.Keys(byKey))), req.GetPageSize(), req.GetPageToken(),
			func(key string) string { return key }, func(key string) *pb.Condition { return conditionPB(byKey[key]) })
		return err
	}
	if req.GetPageToken() != "" {
		return fmt.Errorf("page token: needs a page size: %w", cairn.ErrInvalid)
	}
	// List the health conditions of nodes and pools first, because they cause the conditions of
	// shares.
	rank := func(c cairn.Condition) int { return min(len(c.Project), 1) }
	slices.SortStableFunc(all, func(a, b cairn.Condition) int {
		return cmp.Or(rank(a)-rank(b), b.Health.Severity()-a.Health.Severity(), cmp.Compare(a.Project, b.Project), cmp.Compare(a.Resource.Name, b.Resource.Name))
	})
	count := min(len(all), maxConditions)
	response.Conditions, response.Omitted = conditionsPB(all[:count]), int64(len(all)-count)
	response.Causes, response.OmittedFromCauses = causesPB(all)
	return nil
}

func conditionKey(c cairn.Condition) string {
	return strings.Join([]string{string(c.Project), c.Resource.String(), c.Resource.ID, string(c.Reason), c.Message}, "\x00")
}

func conditionPB(c cairn.Condition) *pb.Condition { return conditionsPB([]cairn.Condition{c})[0] }

// causesPB returns up to maxConditions causes in the order of their first conditions, and the number
// of conditions that they leave out.
func causesPB(all []cairn.Condition) (out []*pb.HealthCause, omitted int64) {
	for _, c := range groupByCause(all) {
		if len(out) == maxConditions {
			omitted += int64(len(c.members))
			continue
		}
		first := all[c.members[0]]
		affected := c.firstOfEachResource(all)
		row := &pb.HealthCause{First: conditionPB(first), Count: int64(len(c.members)), Resources: int64(len(affected)), Varied: c.isVaried}
		for _, i := range affected[:min(len(affected), maxExamples)] {
			name := all[i].Resource.Name
			if all[i].Project != first.Project {
				name = string(all[i].Project) + "/" + name
			}
			row.Examples = append(row.Examples, name)
		}
		out = append(out, row)
	}
	return out, omitted
}

// groupByCause groups the conditions of projects' resources. Those of the cluster, its nodes and its
// pools are causes themselves.
func groupByCause(all []cairn.Condition) (causes []cause) {
	kinds := make(map[conditionKind][]int)
	for i, c := range all {
		if c.Project == "" {
			causes = append(causes, cause{members: []int{i}})
			continue
		}
		kind := conditionKind{c.Resource.Kind, c.Health, c.Reason}
		kinds[kind] = append(kinds[kind], i)
	}
	for _, members := range kinds {
		for _, c := range groupByMessage(all, members) {
			if len(c.firstOfEachResource(all)) > maxSingleConditions {
				causes = append(causes, c)
				continue
			}
			for _, i := range c.members {
				causes = append(causes, cause{members: []int{i}})
			}
		}
	}
	slices.SortFunc(causes, func(a, b cause) int { return a.members[0] - b.members[0] })
	return causes
}

// groupByMessage returns the most frequent messages as causes, and one more cause for all others.
func groupByMessage(all []cairn.Condition, members []int) (causes []cause) {
	positions := make(map[string]int)
	for _, i := range members {
		at, isKnown := positions[all[i].Message]
		if !isKnown {
			at, positions[all[i].Message] = len(causes), len(causes)
			causes = append(causes, cause{})
		}
		causes[at].members = append(causes[at].members, i)
	}
	slices.SortStableFunc(causes, func(a, b cause) int { return len(b.members) - len(a.members) })
	frequent := 0
	for frequent < min(len(causes), maxCausesOfKind)-1 && len(causes[frequent].members) > maxSingleConditions {
		frequent++
	}
	rest := cause{isVaried: len(causes) > frequent+1}
	for _, c := range causes[frequent:] {
		rest.members = append(rest.members, c.members...)
	}
	slices.Sort(rest.members)
	return append(causes[:frequent], rest)
}
