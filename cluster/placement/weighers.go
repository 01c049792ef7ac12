package placement

// weighers are the scoring criteria that rank the pools left after filtering. Free capacity weighs
// more than an even spread of active replicas, because a full pool is an outage and a busy node is
// not.
var weighers = []struct {
	name   string
	weight float64
	// needsGoodness is true if this criterion applies only to share types that define a scoring
	// expression (SpecGoodness).
	needsGoodness bool
	value         func(*evaluator, Candidate) float64
}{
	{"free capacity", 1, false, scoreFreeCapacity},
	{"few leaders", 0.5, false, scoreFewActiveReplicas},
	// The operator's scoring expression weighs more than free capacity and replica spread together.
	{"goodness", 2, true, func(j *evaluator, c Candidate) float64 { return j.exprs.evalScoreExpression(j.Request, c) }},
}

// scoreFreeCapacity returns the fraction of the pool's capacity that remains unprovisioned after
// placing the request there.
func scoreFreeCapacity(j *evaluator, c Candidate) float64 {
	total := c.Pool.Provisionable()
	if total <= 0 {
		return 0
	}
	return float64(total-c.Provisioned-j.Size) / float64(total)
}

// scoreFewActiveReplicas returns 1 for a node without active replicas, and 0 for the node with the
// most.
func scoreFewActiveReplicas(j *evaluator, c Candidate) float64 {
	if j.maxActive == 0 {
		return 1
	}
	return 1 - float64(c.Leaders)/float64(j.maxActive)
}
