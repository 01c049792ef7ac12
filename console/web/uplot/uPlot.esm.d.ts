import uPlot from '../../../tools/console/node_modules/uplot';
export default uPlot;
