package console

import "testing"

func TestHealthIsNotWatchedAsList(t *testing.T) {
	if w, err := newWatch(0, `{"call": "ClusterService/GetHealth"}`); err != nil || w.rows != nil {
		t.Errorf("newWatch() = %+v, %v; want a watch of the whole response", w, err)
	}
}
