package rest

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// MaxPageSize limits the items of a list response. It equals OpenStack's default.
const MaxPageSize = 1000

// List describes how the query filters, sorts and pages a list of views. Keys refer to the fields
// of the view by their JSON name. A field with the tag key:"NAME" is also known by that name, even
// if it has no json tag and so is not in the response.
type List struct {
	// Name is the key of the list in the response, such as "shares".
	Name string
	// Filters are the query parameters that select items with an equal field. One that ends with
	// "~" selects items whose field contains the value, ignoring case.
	Filters []string
	// Sorts are the allowed sort keys. The default order is newest first, by the keys created_at,
	// tiebreak and id.
	Sorts []string
	// CountSince is the first microversion that supports with_count, or 0 if none does.
	CountSince Version
	// Summary has the keys that each item is reduced to. If it is nil, items are complete.
	Summary []string
	// HasStrictLimit pages as Cinder does: the limit 0 selects no items, and every full page has a
	// link to the next one, even if that is empty.
	HasStrictLimit bool
}

// Respond filters, sorts and pages the views, which must be structs. It may modify the slice.
func Respond[V any](r *Request, l List, views []V) (Response, error) {
	keys := keysOf(r, reflect.TypeFor[V]())
	views = slices.DeleteFunc(views, func(v V) bool { return !keys.matches(r, l.Filters, reflect.ValueOf(v)) })
	order, err := r.sortOrder(l, keys)
	if err != nil {
		return Response{}, err
	}
	// Sort reflect.Values, because views are large.
	items := make([]reflect.Value, len(views))
	for i := range views {
		items[i] = reflect.ValueOf(&views[i]).Elem()
	}
	slices.SortStableFunc(items, order.compare)
	body := Object{}
	if l.CountSince != 0 && r.Version >= l.CountSince {
		withCount, err := r.QueryBool("with_count")
		if err != nil {
			return Response{}, err
		}
		if withCount {
			body["count"] = len(items)
		}
	}
	page, more, err := r.page(l, items, keys)
	if err != nil {
		return Response{}, err
	}
	if more && len(page) > 0 && keys["id"] != nil {
		body[l.Name+"_links"] = []Link{r.nextLink(keys.text(page[len(page)-1], "id"))}
	}
	body[l.Name] = r.summarize(page, l.Summary)
	return Response{http.StatusOK, body}, nil
}

// keys maps the names of a view's fields to their indexes.
type keys map[string][]int

func keysOf(r *Request, t reflect.Type) keys {
	k := keys{}
	for _, f := range reflect.VisibleFields(t) {
		// A filter would otherwise reveal the value of a hidden field.
		if f.Tag.Get("admin") != "" && !r.Caller.Admin {
			continue
		}
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		k[name], k[f.Tag.Get("key")] = f.Index, f.Index
	}
	delete(k, "")
	return k
}

func (k keys) value(item reflect.Value, key string) reflect.Value {
	return reflect.Indirect(item.FieldByIndex(k[key]))
}

func (k keys) text(item reflect.Value, key string) string {
	switch v := k.value(item, key); v.Kind() {
	case reflect.Invalid:
		return ""
	case reflect.String:
		return v.String()
	default:
		return fmt.Sprint(v)
	}
}

func (k keys) matches(r *Request, filters []string, item reflect.Value) bool {
	for _, filter := range filters {
		key, inexact := strings.CutSuffix(filter, "~")
		if !r.Query.Has(filter) || k[key] == nil {
			continue
		}
		has, want := k.text(item, key), r.Query.Get(filter)
		if k.value(item, key).Kind() == reflect.Bool {
			want = strconv.FormatBool(isTrue(want))
		}
		if inexact && !strings.Contains(strings.ToLower(has), strings.ToLower(want)) || !inexact && has != want {
			return false
		}
	}
	return true
}

type sortKey struct {
	index      []int
	descending bool
}

type sortOrder []sortKey

// sortOrder parses "sort=name:asc,size", or the older sort_key and sort_dir.
func (r *Request) sortOrder(l List, k keys) (order sortOrder, _ error) {
	text := r.Query.Get("sort")
	if text == "" {
		text = r.Query.Get("sort_key") + ":" + r.Query.Get("sort_dir")
	} else if r.Query.Has("sort_key") || r.Query.Has("sort_dir") {
		return nil, BadRequest("sort: cannot be combined with sort_key or sort_dir")
	}
	descending := true
	for entry := range strings.SplitSeq(text, ",") {
		key, direction, _ := strings.Cut(strings.TrimSpace(entry), ":")
		switch direction = strings.ToLower(direction); {
		case direction != "" && direction != "asc" && direction != "desc":
			return nil, BadRequest("sort direction %.40q: want asc or desc", direction)
		case key != "" && !slices.Contains(l.Sorts, key):
			return nil, BadRequest("sort key %.40q: want one of %s", key, strings.Join(l.Sorts, ", "))
		}
		if descending = direction != "asc"; k[key] != nil {
			order = append(order, sortKey{k[key], descending})
		}
	}
	for _, key := range []string{"created_at", "tiebreak", "id"} {
		if k[key] != nil {
			order = append(order, sortKey{k[key], descending})
		}
	}
	return order, nil
}

func (o sortOrder) compare(a, b reflect.Value) (result int) {
	for _, key := range o {
		switch x, y := a.FieldByIndex(key.index), b.FieldByIndex(key.index); {
		case x.CanInt():
			result = cmp.Compare(x.Int(), y.Int())
		case x.Kind() == reflect.String:
			result = cmp.Compare(x.String(), y.String())
		default:
			result = cmp.Compare(fmt.Sprint(reflect.Indirect(x)), fmt.Sprint(reflect.Indirect(y)))
		}
		if key.descending {
			result = -result
		}
		if result != 0 {
			break
		}
	}
	return result
}

// page applies marker, offset and limit, and reports whether more items follow.
func (r *Request) page(l List, items []reflect.Value, k keys) (_ []reflect.Value, more bool, _ error) {
	limit, err := r.queryCount("limit")
	if err != nil {
		return nil, false, err
	}
	offset, err := r.queryCount("offset")
	if err != nil {
		return nil, false, err
	}
	if marker := r.Query.Get("marker"); marker != "" && k["id"] != nil {
		at := slices.IndexFunc(items, func(item reflect.Value) bool { return k.text(item, "id") == marker })
		if at < 0 {
			return nil, false, NotFound("marker %.60q: is not an item of this list; start again without it", marker)
		}
		items = items[at+1:]
	}
	items = items[min(offset, len(items)):]
	if limit > MaxPageSize || limit == 0 && (!l.HasStrictLimit || r.Query.Get("limit") == "") {
		limit = MaxPageSize
	}
	return items[:min(limit, len(items))], len(items) > limit || l.HasStrictLimit && len(items) == limit, nil
}

func (r *Request) queryCount(name string) (int, error) {
	// gophercloud ends a list by requesting the largest offset of its platform.
	n, err := strconv.ParseUint(cmp.Or(r.Query.Get(name), "0"), 10, 63)
	if err != nil {
		return 0, BadRequest("%s %.40q: want a whole number that is not negative", name, r.Query.Get(name))
	}
	return int(min(n, math.MaxInt32)), nil
}

func (r *Request) nextLink(marker string) Link {
	query := maps.Clone(r.Query)
	query.Set("marker", marker)
	query.Del("offset")
	return Link{"next", r.BaseURL + r.HTTP.URL.EscapedPath() + "?" + query.Encode()}
}

func (r *Request) summarize(items []reflect.Value, names []string) []any {
	out := make([]any, len(items))
	for i, item := range items {
		if names == nil {
			out[i] = item.Addr().Interface()
			continue
		}
		summary := Object{}
		for _, f := range r.visibleFields(item.Type()) {
			if slices.Contains(names, f.name) {
				summary[f.name] = item.FieldByIndex(f.index).Interface()
			}
		}
		out[i] = summary
	}
	return out
}
