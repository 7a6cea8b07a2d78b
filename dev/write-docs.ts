/** Writes the reference pages, dashboards and the chart that are generated from definitions in the code. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { renderDashboards } from './dashboards/dashboards.ts'
import { renderOpenApi } from './openapi/document.ts'
import {
  collectMetrics,
  renderConfig,
  renderErrors,
  renderMetrics,
  renderProblems,
  renderStateFiles,
} from './reference-docs.ts'
import { renderSpeedChart } from './speed-chart.ts'

const reference: string = join(import.meta.dirname, '../docs/reference')
writeFileSync(join(reference, 'openapi.json'), renderOpenApi())
writeFileSync(join(reference, 'config.md'), renderConfig())
writeFileSync(join(reference, 'errors.md'), renderErrors())
writeFileSync(join(reference, 'problems.md'), renderProblems())
writeFileSync(join(reference, 'state-files.md'), renderStateFiles())
writeFileSync(join(reference, '../design/speed.svg'), renderSpeedChart())
for (const [file, text] of renderDashboards())
  writeFileSync(join(import.meta.dirname, '../monitoring', file), text)
// The dashboards come first, because they decide which metrics are stable.
writeFileSync(join(reference, 'metrics.md'), renderMetrics(await collectMetrics()))
