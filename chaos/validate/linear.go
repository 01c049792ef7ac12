package validate

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/cairn-storage/cairn/chaos/model"
)

// Linearizable checks that the operations on each resource have a sequential order that explains
// all responses and respects real time. An operation with an unknown outcome may take effect at any
// time after its call, or never. A resource whose check exceeds limit counts as a violation,
// because it is unverified.
func Linearizable(operations []model.Operation, limit time.Duration) []Violation {
	parts := map[string][]porcupine.Operation{}
	for _, op := range operations {
		if strings.HasPrefix(string(op.Kind), model.Other) {
			continue
		}
		end := int64(op.Return)
		if op.Outcome == model.Unknown {
			if isRead(op.Kind) {
				continue // A read without a response carries no information.
			}
			end = math.MaxInt64
		}
		parts[op.Resource] = append(parts[op.Resource], porcupine.Operation{
			ClientId: op.Client, Input: op, Call: int64(op.Call), Return: end,
		})
	}
	var found []Violation
	for _, resource := range slices.Sorted(maps.Keys(parts)) {
		if v := checkResourceHistory(resource, parts[resource], limit); v != nil {
			found = append(found, *v)
		}
	}
	return found
}

func isRead(kind model.Kind) bool {
	switch kind {
	case model.GetShare, model.ListShares, model.ListSnapshots, model.Get, model.List:
		return true
	}
	return false
}

func checkResourceHistory(resource string, history []porcupine.Operation, limit time.Duration) *Violation {
	result, info := porcupine.CheckOperationsVerbose(sequentialModel, history, limit)
	var v Violation
	switch result {
	case porcupine.Ok:
		return nil
	case porcupine.Unknown:
		v = newViolation(resource, "not decided within %s: %d operations", limit, len(history))
	default:
		v = newViolation(resource, "no order of its %d operations explains their responses; %s", len(history), describeFirstUnlinearizedOp(history, info))
	}
	var page bytes.Buffer
	if err := porcupine.Visualize(sequentialModel, info, &page); err != nil {
		v.Message += fmt.Sprintf("; no picture: %v", err)
	}
	v.Picture = page.Bytes()
	return &v
}

// describeFirstUnlinearizedOp describes the first operation that the longest partial linearization
// omits.
func describeFirstUnlinearizedOp(history []porcupine.Operation, info porcupine.LinearizationInfo) string {
	var longest []porcupine.Operation
	for _, partial := range info.PartialLinearizationsOperations() {
		for _, order := range partial {
			if len(order) > len(longest) {
				longest = order
			}
		}
	}
	state, explained := model.State{}, map[string]bool{}
	for _, op := range longest {
		done := op.Input.(model.Operation)
		state, _ = state.Step(done)
		explained[operationKey(done)] = true
	}
	first := model.Operation{Return: math.MaxInt64}
	for _, op := range history {
		if o := op.Input.(model.Operation); !explained[operationKey(o)] && o.Outcome == model.Known && o.Return < first.Return {
			first = o
		}
	}
	return fmt.Sprintf("after %d of them the state is {%s}, and the first unexplained operation is from client %d, %s to %s: %s",
		len(longest), state, first.Client, first.Call.Round(time.Microsecond), first.Return.Round(time.Microsecond), first)
}

func operationKey(o model.Operation) string { return fmt.Sprint(o.Client, o.Call, o.Kind) }

var sequentialModel = porcupine.Model{
	Init: func() any { return model.State{} },
	Step: func(state, input, _ any) (bool, any) {
		next, ok := state.(model.State).Step(input.(model.Operation))
		return ok, next
	},
	Equal:             func(a, b any) bool { return a.(model.State).Equal(b.(model.State)) },
	DescribeOperation: func(input, _ any) string { return input.(model.Operation).String() },
	DescribeState:     func(state any) string { return state.(model.State).String() },
}
