/**
 * Separates the labels that an operator has given a container from those of its image, which grant
 * nothing. The engine merges the two, so a label counts as the image's if the image has the same value.
 */
import { CATALOG_PREFIXES } from '../../model/task.ts'
import { type DockerLabels, type EngineConnection, readImageLabels } from './api.ts'

const COMPOSE_PREFIX = 'com.docker.compose.'
const PREFIXES = [...CATALOG_PREFIXES, COMPOSE_PREFIX, 'com.hashicorp.nomad.']

export interface SplitLabels {
  readonly own: DockerLabels
  /** The image's labels that would have had an effect. */
  readonly ignored: DockerLabels
}

function hasEffect(key: string): boolean {
  return /^vip(?![a-z])/i.test(key) || PREFIXES.some((prefix) => key.startsWith(prefix))
}

export function splitLabels(merged: DockerLabels, ofImage: DockerLabels): SplitLabels {
  const all = Object.entries(merged)
  // Compose overwrites all of its labels, and an image that it has built has the same project and service.
  const isOfCompose = all.some(
    ([key, value]) => key.startsWith(COMPOSE_PREFIX) && ofImage[key] !== value,
  )
  const { own = [], ignored = [] } = Object.groupBy(all, ([key, value]) => {
    const isSet = ofImage[key] !== value || (isOfCompose && key.startsWith(COMPOSE_PREFIX))
    return isSet || !hasEffect(key) ? 'own' : 'ignored'
  })
  return { own: Object.fromEntries(own), ignored: Object.fromEntries(ignored) }
}

/** The labels of one engine's images by image id, under which they never change. */
export class ImageLabelCache {
  readonly #labels = new Map<string, DockerLabels>()

  /** Reads the image only if a label has an effect. @throws Error if the engine fails */
  async split(
    engine: EngineConnection,
    imageId: string | undefined,
    merged: DockerLabels | null | undefined,
  ): Promise<SplitLabels> {
    if (!imageId || !merged || !Object.keys(merged).some(hasEffect))
      return { own: merged ?? {}, ignored: {} }
    const ofImage = this.#labels.get(imageId) ?? (await readImageLabels(engine, imageId))
    this.#labels.set(imageId, ofImage)
    return splitLabels(merged, ofImage)
  }

  /** Forgets all other images. */
  retain(imageIds: ReadonlySet<string | undefined>): void {
    for (const id of this.#labels.keys()) if (!imageIds.has(id)) this.#labels.delete(id)
  }
}
