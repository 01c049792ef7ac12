package traffic

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn/chaos/model"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// repeatWithPauses calls step repeatedly, with random pauses, until ctx is done.
func (a *worker) repeatWithPauses(ctx context.Context, step func(ctx context.Context)) {
	for a.sleepBetweenOps(ctx) {
		step(ctx)
	}
}

// runKeyValueOp runs and records one operation on a resource that is modelled as a set of named
// values, such as a project's limits.
func (a *worker) runKeyValueOp(ctx context.Context, resource string, kind model.Kind, in model.Input, call func(context.Context) (model.Output, error)) model.Operation {
	return a.runAndRecordOperation(ctx, model.Operation{Client: a.number, Kind: kind, Resource: resource, Input: in}, call)
}

func emptyOutput(err error) (model.Output, error) { return model.Output{}, err }

// newShareTypeWorkload returns a function that randomly creates, reads or deletes a share type.
func (a *worker) newShareTypeWorkload(prefix string) func(context.Context) {
	service, n := a.api.Types(), 0
	return func(ctx context.Context) {
		in := model.Input{Name: fmt.Sprintf("%s-type-%d", prefix, a.random.IntN(2))}
		resource := "type/" + in.Name
		switch dice := a.random.IntN(10); {
		case dice < 5:
			a.runKeyValueOp(ctx, resource, model.Get, in, func(ctx context.Context) (model.Output, error) {
				resp, err := service.GetType(ctx, &cairnv1.GetTypeRequest{Name: in.Name})
				return model.Output{Items: []model.Item{{Name: in.Name, Value: resp.GetType().GetSpecs()["chaos:v"]}}}, err
			})
		case dice < 8:
			n++
			in.Value = fmt.Sprintf("%d-%d", a.number, n)
			a.runKeyValueOp(ctx, resource, model.Put, in, func(ctx context.Context) (model.Output, error) {
				_, err := service.CreateType(ctx, &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{
					Name: in.Name, Format: "files", Specs: map[string]string{"chaos:v": in.Value},
				}})
				return emptyOutput(err)
			})
		default:
			a.runKeyValueOp(ctx, resource, model.Remove, in, func(ctx context.Context) (model.Output, error) {
				_, err := service.DeleteType(ctx, &cairnv1.DeleteTypeRequest{Name: in.Name})
				return emptyOutput(err)
			})
		}
	}
}

// newQuotaWorkload returns a function that randomly changes one limit of a project or reads all of
// them.
func (a *worker) newQuotaWorkload(project string) func(context.Context) {
	service, n := a.api.Quotas(), int64(0)
	return func(ctx context.Context) {
		if a.withProbability(50) {
			a.runKeyValueOp(ctx, "quota/"+project, model.List, model.Input{}, func(ctx context.Context) (model.Output, error) {
				resp, err := service.GetQuota(ctx, &cairnv1.GetQuotaRequest{Project: project})
				return model.Output{Items: limitsToItems(resp.GetQuota().GetLimits())}, err
			})
			return
		}
		n++
		limit := n*100 + int64(a.number)
		in, request := model.Input{Name: "bytes", Value: strconv.FormatInt(limit, 10)}, &cairnv1.SetQuotaRequest{Project: project, Bytes: &limit}
		if a.withProbability(50) {
			in.Name, request.Bytes, request.Shares = "shares", nil, &limit
		}
		a.runKeyValueOp(ctx, "quota/"+project, model.Set, in, func(ctx context.Context) (model.Output, error) {
			_, err := service.SetQuota(ctx, request)
			return emptyOutput(err)
		})
	}
}

func limitsToItems(amounts *cairnv1.Amounts) []model.Item {
	var items []model.Item
	for _, limit := range []struct {
		name  string
		value int64
	}{{"bytes", amounts.GetBytes()}, {"shares", amounts.GetShares()}} {
		if limit.value >= 0 {
			items = append(items, model.Item{Name: limit.name, Value: strconv.FormatInt(limit.value, 10)})
		}
	}
	return items
}

// newJoinTokenWorkload returns a function that randomly creates, lists or deletes join tokens for a
// machine that never joins.
func (a *worker) newJoinTokenWorkload(machine string) func(context.Context) {
	service, id := a.api.Nodes(), ""
	return func(ctx context.Context) {
		in := model.Input{Name: machine}
		switch dice := a.random.IntN(10); {
		case dice < 4:
			op := a.runKeyValueOp(ctx, "token/"+machine, model.List, model.Input{}, func(ctx context.Context) (model.Output, error) {
				resp, err := service.ListNodeTokens(ctx, &cairnv1.ListNodeTokensRequest{})
				var out model.Output
				for _, token := range resp.GetTokens() {
					if token.GetName() == machine {
						out.Items = append(out.Items, model.Item{Name: machine, Value: token.GetId()})
					}
				}
				return out, err
			})
			if len(op.Output.Items) > 0 {
				id = op.Output.Items[0].Value
			}
		case dice < 7 || id == "":
			a.runKeyValueOp(ctx, "token/"+machine, model.Add, in, func(ctx context.Context) (model.Output, error) {
				resp, err := service.CreateNodeToken(ctx, &cairnv1.CreateNodeTokenRequest{Name: machine, TtlSeconds: 24 * 60 * 60})
				return model.Output{ID: resp.GetId()}, err
			})
		default:
			in.ID = id
			a.runKeyValueOp(ctx, "token/"+machine, model.Remove, in, func(ctx context.Context) (model.Output, error) {
				_, err := service.DeleteNodeToken(ctx, &cairnv1.DeleteNodeTokenRequest{Id: in.ID})
				return emptyOutput(err)
			})
		}
	}
}

// newAccessRuleWorkload returns a function that lists a share's access rules. If the changes flag
// is set, the function also grants and revokes access for the given addresses. Only one client may
// modify a share's rules, because changes are not atomic: the server looks up the rule for an
// address before it proposes the Raft command.
//
// The allow argument is the operation kind recorded for grants, normally model.Set. It is model.Try
// if a server may run the first release, which rejects a second grant with a different access
// level.
func (a *worker) newAccessRuleWorkload(share string, sources []string, allow model.Kind, changes bool) func(context.Context) {
	service, target := a.api.Access(), &cairnv1.AccessTarget{Share: share}
	return func(ctx context.Context) {
		in := model.Input{Name: sources[a.random.IntN(len(sources))], Value: []string{"rw", "ro"}[a.random.IntN(2)]}
		dice := a.random.IntN(10)
		switch {
		case !changes || dice < 4:
			a.runKeyValueOp(ctx, "rules/"+share, model.List, model.Input{}, func(ctx context.Context) (model.Output, error) {
				resp, err := service.ListAccess(ctx, &cairnv1.ListAccessRequest{Target: target})
				return model.Output{Items: rulesToItems(resp.GetRules())}, err
			})
		case dice < 7:
			a.runKeyValueOp(ctx, "rules/"+share, allow, in, func(ctx context.Context) (model.Output, error) {
				_, err := service.AllowAccess(ctx, &cairnv1.AllowAccessRequest{Target: target, Kind: "ip", Who: in.Name, Level: in.Value})
				return emptyOutput(err)
			})
		case dice < 9:
			a.runKeyValueOp(ctx, "rules/"+share, model.Remove, model.Input{Name: in.Name}, func(ctx context.Context) (model.Output, error) {
				_, err := service.DenyAccess(ctx, &cairnv1.DenyAccessRequest{Target: target, Kind: "ip", Who: in.Name})
				return emptyOutput(err)
			})
		default:
			whole := &cairnv1.SetAccessRequest{Target: target, Rules: []*cairnv1.AccessRule{{Kind: "ip", Who: in.Name, Level: in.Value}}}
			a.runKeyValueOp(ctx, "rules/"+share, model.Replace, model.Input{Items: []model.Item{{Name: in.Name, Value: in.Value}}}, func(ctx context.Context) (model.Output, error) {
				_, err := service.SetAccess(ctx, whole)
				return emptyOutput(err)
			})
		}
	}
}

// rulesToItems converts access rules to model items. Rules that are being revoked are marked as
// Leaving.
func rulesToItems(rules []*cairnv1.AccessRule) []model.Item {
	var items []model.Item
	for _, rule := range rules {
		items = append(items, model.Item{Name: rule.GetWho(), Value: rule.GetLevel(), Leaving: rule.GetState() == "denying" || rule.GetState() == "queued_to_deny"})
	}
	slices.SortFunc(items, func(a, b model.Item) int { return strings.Compare(a.Name, b.Name) })
	return items
}
