package resource

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// requirement is an extra spec that names a capability of pools. Case does not matter in values.
type requirement struct {
	capability string
	// operator is <is>, <in>, <or>, a comparison of numbers such as >=, or one of text such as s>=.
	// It is empty for a plain value.
	operator string
	operands []string
}

// parseRequirement returns false for an extra spec that is not a capability: a setting of Cairn, or
// a key with another scope, such as "vendor:option".
func parseRequirement(key, text string) (q requirement, ok bool) {
	name, isScoped := strings.CutPrefix(key, "capabilities:")
	switch {
	case key == "provisioning:type":
		return requirement{capability: "thin_provisioning", operands: []string{strconv.FormatBool(text != "thick")}}, true
	case key == replicationSpec && text == string(cairn.ReplicationWritable): // A pool reports only one replication_type.
		return requirement{capability: writableCapability, operands: []string{"true"}}, true
	case name == manilaZonesSpec || !isScoped && (strings.Contains(key, ":") || isSetting(key) && key != "driver"):
		return q, false
	}
	q.capability, text = name, strings.ToLower(text)
	operators := []string{"<is>", "<in>", "<or>", "=", "==", "!=", ">=", "<=", "s==", "s!=", "s<", "s<=", "s>", "s>="}
	switch words := strings.Fields(text); {
	case len(words) < 2 || !slices.Contains(operators, words[0]):
		q.operands = []string{text}
	case words[0] == "<or>":
		q.operator, q.operands = words[0], slices.DeleteFunc(slices.Clone(words), func(word string) bool { return word == "<or>" })
	default:
		q.operator, q.operands = words[0], words[1:2]
	}
	return q, true
}

// isMetBy reports whether a pool with this value of the capability meets the requirement. Some
// values stand for several.
func (q requirement) isMetBy(value any) bool {
	values := []any{value}
	switch {
	case value == nil:
		return false
	case value == true && slices.Contains(append(FeatureSpecs(), "multiattach", "replication_enabled", "replication", "compression", "dedupe", ShareServersSpec), q.capability):
		values = append(values, false) // A type need not offer what its pool could.
	case q.capability == "replication_type" && value == string(cairn.ReplicationDR): // Only volumes report it.
		values = append(values, string(cairn.ReplicationSync))
	case q.capability == "replication_type":
		values = append(values, string(cairn.ReplicationDR))
	case q.capability == "storage_protocol":
		names := strings.Split(fmt.Sprint(value), "_")
		if names[0] == "NFS" || names[0] == "CIFS" {
			names = append(names, "WEBDAV") // Such a pool serves it too, but does not list it.
		}
		for _, subset := range subsetsOf(names) {
			values = append(values, strings.Join(subset, "_"))
		}
	}
	return slices.ContainsFunc(values, q.matches)
}

// matches applies the operator to one value.
func (q requirement) matches(value any) bool {
	text := strings.ToLower(fmt.Sprint(value))
	if q.operator == "<or>" {
		return slices.Contains(q.operands, text)
	}
	has, isBool := value.(bool)
	want, wantsBool := rest.ParseBool(q.operands[0])
	switch operator, isText := strings.CutPrefix(q.operator, "s"); {
	case q.operator == "<is>" || q.operator == "" && isBool:
		return isBool && wantsBool && has == want
	case q.operator == "":
		return text == q.operands[0]
	case q.operator == "<in>":
		return strings.Contains(text, q.operands[0])
	case isText:
		return satisfies(operator, strings.Compare(text, q.operands[0]))
	}
	a, aOK := parseNumber(text)
	b, bOK := parseNumber(q.operands[0])
	return aOK && bOK && satisfies(q.numberOperator(), cmp.Compare(a, b))
}

// numberOperator returns the operator as Go writes it. OpenStack's "=" means "at least".
func (q requirement) numberOperator() string {
	if q.operator == "=" {
		return ">="
	}
	return q.operator
}

// satisfies applies an operator such as <= to the result of a three-way comparison.
func satisfies(operator string, order int) bool {
	if operator == "!=" {
		return order != 0
	}
	return strings.Contains(operator, [...]string{"<", "=", ">"}[order+1])
}

func parseNumber(text string) (float64, bool) {
	n, err := strconv.ParseFloat(text, 64)
	return n, err == nil && !math.IsNaN(n) && !math.IsInf(n, 0)
}

// textCondition returns the placement expression that applies the requirement to lowercase text.
func (q requirement) textCondition(variable string) string {
	switch operator, isText := strings.CutPrefix(q.operator, "s"); {
	case q.operator == "" || q.operator == "<or>":
		return variable + " in " + listLiteral(q.operands)
	case q.operator == "<in>":
		return fmt.Sprintf("%s contains %q", variable, q.operands[0])
	case isText:
		return fmt.Sprintf("%s %s %q", variable, operator, q.operands[0])
	}
	return noPool
}

// numberCondition returns the placement expression that applies the requirement to a number.
func (q requirement) numberCondition(variable string) string {
	operator := cmp.Or(q.numberOperator(), "==")
	if !slices.Contains([]string{"==", "!=", ">=", "<="}, operator) {
		return noPool
	}
	n, ok := parseNumber(q.operands[0])
	if !ok {
		return noPool
	}
	return fmt.Sprintf("%s %s %e", variable, operator, n)
}

func listLiteral(items []string) string {
	quoted := make([]string, len(items))
	for i, item := range items {
		quoted[i] = strconv.Quote(item)
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}
