export async function charge(item: string): Promise<void> {
  console.log(`Charged for ${item}`);
}

export async function ship(item: string): Promise<void> {
  console.log(`Shipped ${item}`);
}
